/* One lock of Fencerider: two sidecars with one lease each, a few commits, and a store with a replica that lags.
 * The words are those of `go doc ./fence`. doc.go says what the model assumes, and model_test.go sets its parameters.
 *
 * An atomic block is one script, one request to the registry, or one look at the clock with the send behind it.
 * A sidecar can pause between any two blocks, for any time. s is a sidecar and c a commit. A set of commits is a bit mask.
 *
 * WITHOUT_x removes a rule of the code. STRICT_x makes the judge deny an exception of docs/known-limits.md. */

#define SIDECARS 2
#define NOBODY SIDECARS
#define BIT(c) (1 << (c))
#define HAS(set) ((set) & BIT(c))
#define ADD(set) set = set | BIT(c)
#define DROP(set) set = set & ~BIT(c)
#define RAISE(number, to) number = ((to) > number -> (to) : number)
#define TICK(timer) timer = (timer > 0 -> timer - 1 : 0)

/* Sidecar 0 writes the commits 0 and 2, and sidecar 1 the commit 1. */
#define COMMITS_OF(s) (BIT(s) | BIT(s + SIDECARS))
#define TOKEN(c) token[(c) % SIDECARS]
#define RANK(c) (TOKEN(c) * COMMITS + (c))
#define LEASED (store.holder != NOBODY && !expired[store.holder])
/* A sidecar with jobs sends a message after not_after, too. Settlers wait for its presence queue. */
#define GRACE (JOBS && !DOCUMENTS)

typedef Store {
  byte holder = NOBODY, counter, floor;
  byte reserved;                  /* the history that has reserved tokens */
  bool shared;                    /* the leases of jobs must be registered, too */
  byte log, outcomes              /* the open commits, and the ended ones whose outcome is kept */
}
Store store, replica, no_store;
byte history, pause_left;
byte inherited;                   /* the open commits of earlier histories */
byte claimer = NOBODY, claim_left; /* a failover always loses the claim, which is the worse case */
byte until_not_after[3];
bool expired[SIDECARS];

/* The registry. Without one, the store's clock gives the ceiling. */
byte ceiling = SIDECARS, registered, revoked_through;

/* The memory of each sidecar. */
bool dead[SIDECARS], exempt[SIDECARS], knows_end[SIDECARS];
byte token[SIDECARS], checked_in[SIDECARS], proof_left[SIDECARS], claimed[SIDECARS];
byte in_hand, endings, abandoned;

/* What only the judge knows. */
bool reported_over[SIDECARS];
bool revived[SIDECARS];           /* the store has lost the end of the lease, and no witness has that end */
byte last_granted, last_accepted, last_told, last_rank;
byte refused;                     /* the worker was told that nothing was written */
byte owed;                        /* accepted, and neither arrived, refused, withdrawn, quarantined nor forgotten */
byte may_be_late;                 /* copies, and commits that an exception covers */

/* The promises of docs/guarantees.md. spin prints the name of a broken one. */
hidden byte no_stale_write, no_lost_write, order, tokens_rise, true_refusal;
inline promise(name, kept) { if :: kept :: else -> assert(name) fi }

inline copy(from, to) {
  to.holder = from.holder; to.counter = from.counter; to.floor = from.floor; to.reserved = from.reserved;
  to.shared = from.shared; to.log = from.log; to.outcomes = from.outcomes
}

inline arrive() {
  printf("commit %d arrives\n", c);
  promise(true_refusal, !HAS(refused));
  promise(order, RANK(c) >= last_rank || HAS(may_be_late));
  /* Without a failover, copies are in time too, and a worker has read all that came before its lease. */
  promise(order, TOKEN(c) >= last_accepted || history > 0);
  promise(order, TOKEN(c) >= last_told || history > 0 && (!STRICT_UNREAD || HAS(may_be_late)));
  DROP(owed); ADD(may_be_late); RAISE(last_rank, RANK(c))
}

inline take_out() {
  store.outcomes = store.outcomes | HAS(store.log & (in_hand | abandoned));
  DROP(store.log); DROP(inherited);
  until_not_after[c] = (HAS(replica.log) -> until_not_after[c] : 0);
  if :: store.log == 0 -> claimer = NOBODY; claim_left = 0 :: else fi
}

/* The server refuses the effect. The refusal of a document is told when its ending is stored; see world. */
inline refuse() {
  printf("the server refuses commit %d\n", c);
  DROP(owed); ADD(endings);
  if
  :: DOCUMENTS && !WITHOUT_STORED_REFUSAL -> !HAS(endings)
  :: DOCUMENTS && WITHOUT_STORED_REFUSAL || !DOCUMENTS && STRICT_REJECTED -> ADD(refused)
  :: else -> ADD(may_be_late)
  fi
}

/* begin.lua */
#define CURRENT (store.holder == s && !expired[s] || WITHOUT_LEASE_CHECK)
#define SETTLED (!(store.log & (~COMMITS_OF(s) | inherited)) || WITHOUT_TAKEOVER)
#define MAY_BEGIN (c < COMMITS && CURRENT && SETTLED && (pause_left == 0 || WITHOUT_PAUSE) && store.reserved == history)
#define CHECKED (checked_in[s] == history + 1 || (exempt[s] || !REGISTRY) && token[s] > store.floor)

active [SIDECARS] proctype writer() provided (!dead[_pid]) {
  byte s = _pid, c = _pid;
  atomic { (s == 0 || token[0]) && !LEASED && store.reserved == history ->                     /* acquire.lua */
    store.counter = (store.floor > store.counter && !WITHOUT_JUMP -> store.floor : store.counter) + 1;
    store.holder = s; token[s] = store.counter; exempt[s] = JOBS && (!store.shared || WITHOUT_SHARED);
    printf("sidecar %d gets token %d\n", s, token[s]);
    promise(tokens_rise, token[s] > last_granted); last_granted = token[s] }
#if READS
  atomic { store.log == 0 || WITHOUT_SETTLE_BEFORE ->                                          /* SettleBefore */
    printf("the worker of sidecar %d reads\n", s); RAISE(last_told, token[s]) }
#endif
  do
  :: atomic { MAY_BEGIN && !CHECKED ->                                                         /* register */
       if
       :: REGISTRY && !WITHOUT_ASK && (registered > token[s] || revoked_through >= token[s]) -> store.holder = NOBODY; break
       :: else ->
          if :: knows_end[s] && !WITHOUT_RELEASED -> break :: else fi;
          registered = (exempt[s] || !REGISTRY -> registered : token[s]); checked_in[s] = history + 1
       fi }
  :: atomic { MAY_BEGIN && CHECKED ->                                                          /* Begin */
       printf("commit %d is accepted\n", c);
       promise(no_stale_write, !expired[s] && (!reported_over[s] && token[s] >= last_accepted || revived[s]));
       if :: revived[s] -> ADD(may_be_late) :: else fi;
       if :: !WITHOUT_LOG -> ADD(store.log) :: else fi;
       RAISE(last_accepted, token[s]); until_not_after[c] = BOUND; ADD(owed); ADD(in_hand) }
     atomic { DROP(in_hand);
       if
       :: until_not_after[c] > 0 || GRACE || WITHOUT_ARRIVAL_BOUND ->                          /* Accepted.Late */
          if
          :: arrive(); ADD(endings)
          :: arrive(); ADD(abandoned)                                     /* the server's reply is lost */
          :: refuse()
          fi
       :: printf("commit %d is abandoned\n", c); ADD(abandoned)           /* also if its caller has left */
       :: until_not_after[c] == 0 -> printf("commit %d is withdrawn\n", c); /* the store was silent */
          DROP(owed); ADD(endings); !HAS(endings) || WITHOUT_HOLD
       fi;
       if                                                                                      /* settleOwn */
       :: !HAS(abandoned) || WITHOUT_HOLD -> DROP(store.outcomes); c = c + SIDECARS
       :: HAS(abandoned & store.outcomes) -> DROP(abandoned); DROP(store.outcomes); c = c + SIDECARS
       :: HAS(abandoned & ~store.outcomes & ~store.log) -> DROP(abandoned) /* forgotten: it is accepted again */
       fi }
  od
}

/* claim.lua gives the head of the log after its not_after, or what the sidecar has abandoned. A settler whose proof is
 * too old claims again. */
#define AHEAD(other, c) (store.log & BIT(other) && RANK(other) < RANK(c))
#define DUE(c) (!AHEAD(0, c) && !AHEAD(1, c) && !AHEAD(2, c) && (until_not_after[c] == 0 || WITHOUT_NOT_AFTER))
#define UNCLAIMED (claim_left == 0 || claimer == s && proof_left[s] == 0 || WITHOUT_CLAIM)
#define MAY_CLAIM(c) (store.log & BIT(c) && UNCLAIMED && (DUE(c) || abandoned & COMMITS_OF(s) & BIT(c)))

active [SIDECARS] proctype settler() provided (!dead[_pid - SIDECARS]) {
  byte s = _pid - SIDECARS, c;
  do
  :: atomic { if :: MAY_CLAIM(0) -> c = 0 :: MAY_CLAIM(1) -> c = 1 :: MAY_CLAIM(2) -> c = 2 fi;
       printf("sidecar %d claims commit %d\n", s, c);
       claimer = s; claim_left = 2 * BOUND; proof_left[s] = (WITHOUT_PROOF -> claim_left : BOUND); claimed[s] = c; c = 0 }
  :: atomic { proof_left[s] > 0 -> c = claimed[s];                                             /* Claim.Late */
       if
       :: !(GRACE && HAS(in_hand)) || WITHOUT_PRESENCE ->
          if :: arrive() :: printf("commit %d is quarantined\n", c); DROP(owed) fi;
          if :: claimer == s -> take_out() :: skip /* End is lost */ fi
       :: skip                                                            /* the effector fails */
       fi;
       if :: claimer == s -> claimer = NOBODY; claim_left = 0 :: else fi;
       proof_left[s] = 0; claimed[s] = 0; c = 0 }
  od
}

/* A third process revokes a lease, or releases it. Only a revocation waits for the registry. */
active proctype third_party() {
  byte s;
  atomic { (REVOKES || RELEASES) && LEASED ->
    s = store.holder; store.holder = NOBODY; store.shared = true; reported_over[s] = RELEASES || !REGISTRY;
    printf("another process ends the lease of sidecar %d\n", s);
    if :: knows_end[s] = !REGISTRY :: skip /* the notice is missed */ fi }
  atomic { REGISTRY -> printf("the registry has that end\n"); revoked_through = token[s] }
  atomic { REVOKES ->                                                                          /* invalidateAgain */
    if :: store.holder == s && !WITHOUT_SECOND_REVOKE -> store.holder = NOBODY; store.shared = true :: else fi;
    printf("revoke reports success\n"); reported_over[s] = true; s = 0 }
}

/* The exceptions that a failover causes. Each applies only to what the replica lacks. */
inline excuse_losses() {
  if :: !STRICT_LOST -> owed = owed & replica.log :: else fi;
  if
  :: !STRICT_LOST_ENDING ->
     may_be_late = may_be_late | replica.log & ~store.log; refused = refused & ~(replica.log & ~store.log)
  :: else
  fi;
  if :: GRACE && !STRICT_GRACE -> may_be_late = may_be_late | in_hand & ~replica.log :: else fi;
  s = replica.holder;
  if
  :: s != NOBODY && reported_over[s] && !knows_end[s] && revoked_through < token[s] ->
     revived[s] = (REGISTRY -> !STRICT_UNTOLD_RELEASE : !STRICT_TRUSTED_STORE)
  :: else
  fi;
  s = 0
}

/* end.lua: an entry stays while a settler may be sending it. */
#define MAY_END(c) (endings & BIT(c) && (claim_left == 0 || until_not_after[c] > 0 || WITHOUT_STAY))
#define TIMERS (until_not_after[0] + until_not_after[1] + until_not_after[2] + pause_left + claim_left + proof_left[0] + proof_left[1])

active proctype world() {
  byte s, c, crashes;
  do
  :: atomic { if :: MAY_END(0) -> c = 0 :: MAY_END(1) -> c = 1 :: MAY_END(2) -> c = 2 fi;      /* End */
       printf("commit %d is ended\n", c);
       if :: DOCUMENTS && until_not_after[c] > 0 && !HAS(may_be_late) -> ADD(refused) :: else fi; /* verifyRefusal */
       DROP(endings); take_out(); c = 0 }
  :: atomic { LEASED -> s = store.holder;
       if
       :: printf("the lease of sidecar %d expires\n", s); expired[s] = true
       :: !dead[s] -> printf("sidecar %d releases\n", s); store.holder = NOBODY; knows_end[s] = true; reported_over[s] = true
       fi; s = 0 }
  :: d_step { TIMERS > 0 -> printf("tick\n");
       TICK(pause_left); TICK(claim_left); TICK(until_not_after[0]); TICK(until_not_after[1]); TICK(until_not_after[2]);
       for (s : 0 .. SIDECARS - 1) {
         if :: !WITHOUT_CLAIM_END -> TICK(proof_left[s]) :: else fi;
         claimed[s] = (proof_left[s] -> claimed[s] : 0) };
       s = 0; claimer = (claim_left -> claimer : NOBODY) }
  :: atomic { crashes < CRASHES -> crashes++; select (s : 0 .. SIDECARS - 1); printf("sidecar %d dies\n", s);
       dead[s] = true; endings = endings & ~COMMITS_OF(s); in_hand = in_hand & ~COMMITS_OF(s); s = 0 }
  :: d_step { history < FAILOVERS -> printf("the replica catches up\n"); copy(store, replica) }
  :: d_step { history < FAILOVERS -> printf("failover\n"); excuse_losses();                    /* record_restart.lua */
       copy(replica, store); history++; pause_left = BOUND; claimer = NOBODY; claim_left = 0; inherited = store.log;
       if :: history == FAILOVERS -> copy(no_store, replica) :: else fi }
  :: d_step { store.reserved != history ->                                                     /* reserved.lua, clock.lua */
       store.reserved = history; store.floor = ceiling; ceiling = ceiling + SIDECARS }
  :: timeout -> promise(no_lost_write, store.log == 0 && owed == 0); break
  od
}
