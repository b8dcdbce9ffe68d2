// Package fence is the only place where a write is accepted, tracked until it ends, or finished
// on behalf of another process.
//
// This package and those below it may change with any version: other programs must not
// import them.
//
// # The problem
//
// A check of the lease followed by a write is not fencing, because the process can stall between the two for any length of
// time. So the store does not only check: Begin validates the lease and appends the write to the lock's commit log in one
// atomic step. Any process can then finish that write, and the next holder does so before it starts. docs/design/README.md has
// the argument with pictures. This page has the protocol.
//
// # An example
//
// Sidecar A holds order-7 with the token 7.
//
//  1. A calls Begin for the document d1. The store accepts it. A sends d1 and calls End, which removes it from the log.
//  2. A calls Begin for d2, and stalls. Its lease expires, and sidecar B gets the token 8.
//  3. B's first Begin gets "unsettled". B claims d2, has CouchDB's [Replayer] deliver it, ends it, and repeats its Begin.
//  4. A wakes up. [Accepted.Late] is true, so A calls Abandon and sends nothing. Its Begin for d3 gets lease_lost.
//
// # Scope
//
// The package has the [Gate], through which couch and rabbit write, and the [Stamp] that every
// accepted effect carries. It settles the commits that other writers have left open, and sweeps
// locks that nobody acquires again.
//
// # Words
//
// docs/glossary.md has the words of the manual. The code of all packages adds these:
//
//	gate           the one way to write: Gate, with Begin, then the effect, then End or Abandon
//	commit         one write that the store has accepted, from Begin on
//	effect         the document write or the message of a commit, as bytes in the commit log
//	effector       finishes the effects of others; couch and rabbit have one each
//	writer         one process that accepts commits under a lease
//	settler        a process that finishes another writer's commits, under a claim
//	takeover       the settlement of earlier writers' commits; the Begins of the lock wait for it
//	keeper         renews one lease and tells when it is lost
//	lock queue     the Begins of one lock that wait in this process; its leader asks the store for several at once
//	receipt        the store's record of an accepted commit or of a lease; the client sends it back, so that a
//	               script can compare instead of validate
//	pool, handle   the leases that the sidecar acquires by itself, and one use of such a lease
//	history        the data of one run of the lease store; each restart and failover begins a new one
//	brief          a lease that the sidecar acquires for one job or write; the store keeps less of it
//	ending         the outcome of a commit, on its way to remove the commit from the log
//	prove, proved  to verify a counter against the registry; the field records under which history that was done
//	aside          in quarantine
//	evidence       the record of a lease under its own id, which outlives the lease
//	void           a lease from before a recovery or a loss of data; the store refuses it
//	turn           the place of a job among those that wait for a lock
//
// # Rules
//
// The package never accepts a commit from local state, such as a cache or a keeper: the store's
// script decides about each. The local clock only ends the time in which an accepted commit may be
// sent. The package never talks to CouchDB or RabbitMQ itself. Each adapter provides an [Replayer]
// for its kind of commit.
//
// # The protocol
//
// A writer is one process that accepts commits under a lease. A lease can have
// several writers, one after the other or side by side: the sidecar that acquired
// it, the same sidecar after a restart, and one that has adopted it. Not_after is
// the end of the arrival bound F, which begins with the acceptance. The writer cannot
// see that moment, so it counts from before it has sent its Begin, and stops 0.5 s early.
//
//	state of a commit        who may send its effect       next step
//	not in the log           nobody                        Begin accepts it
//	open, before not_after   its writer, once              End, or Abandon
//	open, after not_after    one settler, with a claim     End under the claim
//	ended, outcome kept      nobody                        a repeated Begin is told the outcome
//
// Abandon makes the writer the settler of its commit at once, because the writer knows that it
// has stopped sending.
//
// Messages are an exception to the third row: their writer may still send after not_after, while
// RabbitMQ is slow or has an alarm. So their effector first waits for the end of the writer's
// connection. Package rabbit has these rules.
//
// The log has the effect of a document only up to a limit, by default 1 MiB. A settler cannot repeat
// a larger write. It finds that write in CouchDB, or bars or quarantines it; see package docwrite.
//
// The meaning of the store's replies, and of a missing reply (silence):
//
//	Begin  accepted      the effect may be sent until shortly before not_after
//	       lease_lost    nothing was accepted, and nothing of this attempt ever will be
//	       unsettled     other writers have open commits: they are settled, then Begin is repeated
//	       refused       nothing was accepted
//	       silence       accepted, or not, or accepted later, up to the deadline of the
//	                     request: the same attempt is repeated. Without a reply by then
//	                     it is withdrawn, and the caller is told lease_outcome_unknown,
//	                     whatever refusal comes later. A caller that leaves is no silence:
//	                     the reply is awaited without it, for half of F
//	End    taken out     the commit has its outcome
//	       settling      a settler may be sending the effect: repeated until it has finished
//	       silence       repeated
//	Claim  entries       the settler may send these effects until the claim expires
//	       silence       the claim may be granted: others wait until it has expired
//
// # One request at a time
//
// The Begins of a lock wait in a queue, and those that wait together share one request. The next
// request is sent when the previous one has its reply. New commits also wait for the withdrawal
// of earlier ones of their kind. So the log has the commits in the order of the queue, whatever
// the network does.
//
// # Endings
//
// The store returns a receipt for each commit, and the ending sends it back, so that the store
// can compare the entry instead of validating it. A request that was retried gets no receipt. A
// copy of it may still arrive, and only an outcome record keeps the store from accepting the
// commit again. A cancelled commit frees its id despite that record, so its ending is repeated
// once no copy can be accepted. If a commit has a receipt and a generated id
// ([leaseclient.Commit].Once), nobody can ask for its outcome, and the store keeps no record.
//
// A settler sends whatever it finds in the log. So a refusal is true only once the store has its
// ending ([Accepted.AwaitOutcomeStored]).
//
// Endings without an outcome record are sent with the next Begin of their lock, or with the
// release of a job's lease. The endings of a lock are in one of these states:
//
//	state     meaning                                       next state
//	idle      none waits                                    ready; resting, for a confirmed commit of a job
//	resting   they wait for a call that takes them along    sending; ready after 20 ms, or with an ending of another sort
//	ready     they wait for a request of their own          sending
//	sending   the first ones are on their way               resting, for a job or a busy lock; else ready or idle;
//	                                                        paused, when their own request has failed
//	paused    they wait after that failure                  ready; sending, with a call that takes them along
//
// A lock is busy if a Begin has carried endings, or if a request had many. A lock that is neither
// busy nor a job's ([OutcomeBatch]) does not rest, because no further call is expected and a crash
// would repeat a confirmed message. If a Begin is refused or gets no reply, the endings that it
// carried get a request of their own.
//
// # Who waits for whom
//
//	who        waits for                            until, at the latest
//	Begin      the settlement of earlier commits    its deadline
//	refusal    its End                              a bound that its adapter states
//	settler    the writer                           not_after
//	settler    the claim of another settler         that settler fails once, or its claim runs out
//	End        the claim of a settler               the same
//	End        the settlement of a tried document   a settler is through; a withdrawal starts one
//	effector   the writer's connection to a server  a bound that its adapter states
//	effector   its server                           the end of the claim; then it tries again
//
// An effector may wait for a writer whose End waits for the claim. So no settler keeps its claim
// over a failure, and it pauses before it asks again. No other wait points back up the table.
// [Coordinator.Blocked] shows the waits.
//
// # When the store forgets
//
// A store that restarts without its last writes has a new history, and accepts nothing for F. By
// then a live writer has abandoned the commits that it could not finish. It has the store accept
// the lost commits again. Entries that have reappeared in the log it ends again, without sending
// them. If the lease has ended, the outcome is reported as unknown ([Events].Forgotten). Commits
// are lost if their writer dies before that.
//
// A claim can last longer than that pause. So a settler sends only within F of a request to which the
// store has replied with the entry, and otherwise asks again first.
//
// # Why the effects of a predecessor come first
//
//  1. The store accepts a new commit of a writer only when the log holds nothing of an
//     earlier lease, nothing of another writer, and nothing from before the last change
//     of the store's history. Two writers that live side by side each wait for the commits
//     that the other had open when they asked.
//  2. An entry leaves the log with its outcome. Its writer ends it when the effect has
//     arrived or can arrive no more, and not while a settler may be sending it. A settler
//     ends it under its claim, for the same reasons. CouchDB can hold a settler's request beyond
//     the claim. So a document that a settler has tried is neither cancelled nor refused by its
//     writer: the next settler finds, repeats or bars it.
//  3. A settler sends nothing before not_after, and nothing after its claim. A writer sends no
//     document after not_after. Both check the boot clock directly before the first byte. A
//     writer may send a message later, so a settler of messages also waits until RabbitMQ has
//     closed the writer's connection, or has accepted messages for 15 s.
//
// So when the first commit of a successor is accepted, every effect of a predecessor has arrived
// or never will. A worker that is told of its lease after [Coordinator.SettleBefore] reads all of
// them. A job always waits for that; "Limits" has the exception for other leases.
//
// Two risks remain: a process that is paused in the few instructions between the last check and
// the system call, and a server that acts on data which it received before its connection was
// cut. Each adapter documents the consequences for its kind of effect.
//
// # Limits
//
// docs/guarantees.md has the promises that e2e/model checks, and docs/known-limits.md their exceptions. Further details:
//
//   - A worker is told of its lease after 15 s at the latest, with a warning, even if earlier writes are unfinished.
//     Its own writes then wait, but its reads may be stale. A job does not start then: its lease is released, and acquired again.
//     A program that acquires over TCP gets its response at once, and the sidecar that adopts the lease waits instead.
//   - A full quarantine needs an operator, and so does a server that refuses the sidecar's login. The quarantine of a
//     lock is full at 1,000 writes. New writes are refused then, and accepted ones always find room.
//   - The pause after a change of the store's history counts from the start of the server, or from the first
//     connection to a promoted replica. A backup causes no pause, and neither does a replica that comes or goes.
//   - A message that the sidecar cancels after its acceptance, for example because its channel has closed, fares like
//     one that RabbitMQ rejects.
//   - A wait that another sidecar has ended can be shown for 30 s more.
//   - Once a Valkey Cluster has given up a node without a replica, calls for its shards get lease_outcome_unknown, although
//     nothing was done.
package fence
