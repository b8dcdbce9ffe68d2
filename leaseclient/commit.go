package leaseclient

import (
	"context"
	"time"
)

// Kind says which adapter can finish a commit.
type Kind string

// The kinds of effects a commit can have.
const (
	// KindDocument is one revision-conditioned document write.
	KindDocument Kind = "document"
	// KindPublish is one message.
	KindPublish Kind = "publish"
)

// Outcome says how a commit ended.
type Outcome string

// The outcomes of a commit. OutcomeUnknown never ends an entry of the log; it
// is what a caller learns when nobody can tell yet.
const (
	// OutcomeConfirmed: the effect is in its store.
	OutcomeConfirmed Outcome = "confirmed"
	// OutcomeRefused: the effect's own store refused it, or a check did.
	OutcomeRefused Outcome = "refused"
	// OutcomeCancelled: it was withdrawn before its effect was sent.
	OutcomeCancelled Outcome = "cancelled"
	// OutcomeQuarantined: it cannot be delivered and was set aside.
	OutcomeQuarantined Outcome = "quarantined"
	// OutcomeUnknown: not known yet.
	OutcomeUnknown Outcome = "unknown"
)

// Commit is one authoritative effect that asks to be accepted.
type Commit struct {
	// ID is globally unique; a repeated Begin with it finds the first one, as
	// long as kind, target and effect are the same.
	ID string
	// Kind says who can finish it.
	Kind Kind
	// Target names the database and document, or the exchange and routing
	// key. It is for operators and for observing an effect that the log does
	// not carry; at most MaxTargetBytes.
	Target string
	// Effect is what anybody needs to finish the commit, without its stamp.
	// Empty means that it is too large for the log.
	Effect []byte
	// TraceID is the trace that the effect belongs to, where it is not the lease's;
	// empty means the lease's. It is no part of what a repeated Begin must have the
	// same of.
	TraceID string
	// Traceparent is the worker's own, for whoever follows traces. The store does not
	// get it.
	Traceparent string
	// Once says that the ID was made up for this commit alone, and that no other attempt has
	// asked for it. The store may then keep the commits of a Begin as one, and finds them by the
	// attempt only.
	Once bool
}

// MaxTargetBytes bounds [Commit.Target].
const MaxTargetBytes = 4096

// Entry is an accepted commit as the log keeps it.
type Entry struct {
	Commit
	Identity Identity
	LockKey  string
	// Seq is the position in the lock's log; it never goes back.
	Seq         uint64
	Token       uint64
	LeaseID     string
	ExecutionID string
	TraceID     string
	// Attempt is the attempt that made the entry; empty when it named none.
	Attempt string
	// AcceptedAt is the linearization point; from NotAfter on nobody but a
	// settler may send the effect; ExpiresAt is the lease's end as it stood.
	AcceptedAt StoreTime
	NotAfter   StoreTime
	ExpiresAt  StoreTime
}

// BeginRequest asks the store to accept commits of one lock, in order, all or
// none.
type BeginRequest struct {
	Ref      Ref
	Deadline time.Time
	Commits  []Commit
	// Attempt names this attempt of the caller. A repetition under the same
	// name finds what it accepted; under another name it meets an
	// [*InFlightError] while the commit is open. A withdrawal that names it
	// takes back no entry of another attempt at the same commit id.
	Attempt string
	// Writer names the process that asks; Attempt then begins with this name and a
	// colon. What other writers of the same lease have left open is finished before
	// a writer begins something new: Begin answers with an [*UnsettledError] until
	// then. So it does about the writer's own commits when the server may have
	// forgotten how they ended. Without a name only earlier leases are waited for.
	Writer string
	// Settled is the position up to which a claim has found the log settled, see
	// [UnsettledError]; zero where there was none.
	Settled uint64
	// After names the attempt of the writer's request before this one, while that is still
	// without an answer. Nothing new is accepted unless the last entry of the log is of
	// that attempt, so that no request overtakes the one before it. Whoever is refused then
	// asks again when the earlier request has its answer.
	After string
	// Endings are commits of the same lock that have ended, with their receipts. A store may
	// take them out of the log in the same step when it accepts the new ones; see [Begun].Ended.
	Endings []Ending
}

// BegunCommit is the store's word on one commit of an accepted batch.
type BegunCommit struct {
	// Seq, AcceptedAt and NotAfter are those of the first acceptance.
	Seq        uint64
	AcceptedAt StoreTime
	NotAfter   StoreTime
	ExpiresAt  StoreTime
	// Repeated: this commit id had been accepted before.
	Repeated bool
	// Prior is set when the commit ended before: nothing may be sent.
	Prior Outcome
	// Receipt is for [Ending].Receipt. It may be empty.
	Receipt string
}

// Begun is an accepted batch.
type Begun struct {
	Commits []BegunCommit
	Now     StoreTime
	// Sent is the boot time at which the request left.
	Sent time.Duration
	// Ended says that [BeginRequest].Endings were taken out of the log. Without it they are
	// for [CommitLog].End.
	Ended bool
}

// UnsettledError is returned by Begin while commits are unfinished that must be
// settled first: those of an earlier lease of the same lock, and those that
// [BeginRequest].Writer speaks of.
type UnsettledError struct {
	// Count is how many entries the log holds.
	Count int
	// UpTo is the position of the last of them. When a claim has found the log
	// settled up to there, the next request says so in [BeginRequest].Settled.
	UpTo uint64
	// Wait is how long until the oldest may be settled by anybody.
	Wait time.Duration
}

// Error implements error.
func (e *UnsettledError) Error() string { return "earlier commits of this lock are not settled" }

// InFlightError is returned by Begin while a commit of this id is open that
// another attempt under the same lease made. Nothing of the batch was accepted:
// only that attempt, or a settler, may send the effect or end the commit.
type InFlightError struct {
	// Wait is how long until nobody but a settler may send the effect; zero when
	// that is now.
	Wait time.Duration
}

// Error implements error.
func (e *InFlightError) Error() string { return "another attempt at this commit is in flight" }

// LogFullError is returned by Begin when the lock's log is at its limit.
type LogFullError struct {
	// Entries and Bytes are what the log holds.
	Entries int
	Bytes   int64
}

// Error implements error.
func (e *LogFullError) Error() string { return "commit log of this lock is full" }

// SettlingError is returned by an End without a claim. The named entries stay in the
// log, since another settler may be sending their effects at this moment: were they
// gone, a successor would begin before those effects have arrived. All others were
// taken out. The ending is repeated until the settler is through or its claim has run
// out. A document that a settler has had stays until it is confirmed, or a settler ends it.
type SettlingError struct {
	IDs []string
}

// Error implements error.
func (e *SettlingError) Error() string { return "another settler is finishing these commits" }

// Ending takes a commit out of the log.
type Ending struct {
	ID      string
	Outcome Outcome
	// Attempt, when set, ends the entry only if that attempt made it.
	Attempt string
	// Receipt, when set, is that of the [BegunCommit]. The store ends a commit with its
	// receipt at a fraction of the cost.
	Receipt string
	// Forget says that nobody will ask how the commit ended. The store may then keep no
	// record of the outcome. Whoever sets it has sent the Begin of the commit once and has
	// got its answer: the record keeps a copy that is still on its way from being accepted.
	Forget bool
}

// ClaimMode says which entries a settler may take.
type ClaimMode string

// The claim modes. In each of them entries are taken oldest first, and only
// from not_after on, except ClaimOwn.
const (
	// ClaimBefore takes entries of leases with a lower token, and with
	// [ClaimRequest].Writer what other writers of the same lease have left: what
	// is done before the first new commit.
	ClaimBefore ClaimMode = "before"
	// ClaimSweep takes entries whose lease is not active any more, and those that
	// nobody has finished for the whole TTL of an active one: what the sweeper
	// does for locks that nobody takes again.
	ClaimSweep ClaimMode = "sweep"
	// ClaimOwn takes the named entries at once: what their own sidecar does
	// after it has made sure that it will not send them any more.
	ClaimOwn ClaimMode = "own"
)

// ClaimRequest asks for entries to settle. A claim on a lock runs out by
// itself; while it stands no other settler gets one.
type ClaimRequest struct {
	LockKey string
	Mode    ClaimMode
	// Claimer names the settler; a claim is extended by the same name.
	Claimer string
	// Token bounds ClaimBefore, exclusively.
	Token uint64
	// Writer and UpTo widen ClaimBefore to the entries of the lease of Token that
	// stand in the way of new commits of this writer, up to a position. The first
	// claim leaves UpTo zero and takes it from the answer, or takes it from an
	// [UnsettledError]; the position stays the same until the log is settled.
	Writer string
	UpTo   uint64
	// IDs names the entries of ClaimOwn, and Attempts the attempt that made each. Attempts may
	// be empty; the store then has to search for commits that were accepted together.
	IDs      []string
	Attempts []string
	// MaxEntries and MaxBytes bound the answer; at least one entry is
	// returned whatever its size.
	MaxEntries int
	MaxBytes   int64
	Deadline   time.Time
}

// UnsettledCursor is a place in the list of unsettled locks of one shard: the
// last lock of a page. It stays good when that lock leaves the list.
type UnsettledCursor struct {
	// Since is the time by which the lock is listed, as the store writes it.
	Since string
	// LockKey is the lock.
	LockKey string
}

// MaxUnsettled bounds a page of [CommitLog.Unsettled].
const MaxUnsettled = 1000

// Claimed is what a claim brought.
type Claimed struct {
	// Entries are to be settled in this order.
	Entries []Entry
	// Wait is set when there are none yet: entries are not old enough, or
	// another settler has the claim.
	Wait time.Duration
	// Settled says that nothing is left for this mode.
	Settled bool
	// UpTo is the position up to which ClaimBefore settles the lease of its own
	// token; zero where nothing of that lease stands in the way.
	UpTo uint64
	// Ended holds the outcomes of those IDs of ClaimOwn that are not in the
	// log any more; an id the log never saw is not in it.
	Ended map[string]Outcome
	// Until is the boot time at which the claim may have run out. No effect
	// may be sent for it any more from then on.
	Until time.Duration
	Now   StoreTime
	// Tried is the position up to which earlier claims have handed documents to settlers.
	// Their requests may still be on their way.
	Tried uint64
}

// Logged is what the commit log of one lock holds: accepted commits that are not
// finished.
type Logged struct {
	LockKey  string
	Identity Identity
	// Entries are the oldest ones, without their effects, and Total is how many
	// there are.
	Entries []Entry
	Total   int
	// Damage says what is wrong with a log that could not be read.
	Damage string
}

// Bounds of [LogReader.Logged].
const (
	MaxLoggedLocks   = 100
	MaxLoggedEntries = 100
)

// MaxOpen bounds the entries of [LogReader.LoggedOf].
const MaxOpen = 10_000

// LogReader shows commit logs to operators.
type LogReader interface {
	// Logged lists the logs of one shard that hold something, the longest
	// waiting first, at most [MaxLoggedLocks] with [MaxLoggedEntries] of each,
	// and how many there are.
	Logged(ctx context.Context, shard int) (logs []Logged, total int, err error)
	// LoggedOf reads the log of one lock, its oldest [MaxOpen] entries. A lock that
	// the store has never known has no identity there and no entries; of every
	// other one the identity is told, since counters are kept for ever.
	LoggedOf(ctx context.Context, lockKey string) (Logged, error)
	// Shards returns the number of shards.
	Shards(ctx context.Context) (int, error)
}

// CommitLog is the store's half of the fence. Like [Store] it decides by the
// store's clock, in one step each, and fails with an [*Error]. The one of Begin
// may wrap an [*UnsettledError], an [*InFlightError] or a [*LogFullError].
type CommitLog interface {
	// Begin accepts commits while the lease is active at the store, and
	// raises the high-water mark. It is idempotent by commit id.
	Begin(ctx context.Context, r BeginRequest) (*Begun, error)
	// End takes entries out of the log; ids that are not there are ignored.
	// A claimer's name, when set, must hold the claim; else [CodeLost]. Without
	// one the error may wrap a [*SettlingError].
	End(ctx context.Context, lockKey, claimer string, endings []Ending) error
	// Claim hands out entries to settle.
	Claim(ctx context.Context, r ClaimRequest) (*Claimed, error)
	// Unclaim gives a claim up early.
	Unclaim(ctx context.Context, lockKey, claimer string) error
	// Unsettled lists lock keys of one shard whose oldest entry is past its
	// not_after, the longest waiting first, at most limit and at most
	// [MaxUnsettled]. The first page is that after the zero cursor, and next is
	// the zero cursor when there are no more. The pages are no snapshot: a lock
	// that changes its place in between may be missed or be there twice, one
	// that stays where it is is there once.
	Unsettled(ctx context.Context, shard int, after UnsettledCursor, limit int) (keys []string, next UnsettledCursor, err error)
	// Shards is how many shards the namespace has.
	Shards(ctx context.Context) (int, error)
}
