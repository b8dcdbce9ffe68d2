// Package fence implements fenced writes for the CouchDB and RabbitMQ adapters. It is the only
// package that has the lease store accept a write, tracks that write until its outcome is known,
// and finishes writes that another process left behind.
//
// This package and its subpackages may change in any version, so other programs must not import
// them.
//
// # The problem
//
// Checking the lease and then writing isn't fencing, because the process can stall for any length
// of time between the two steps. The lease store therefore does more than check. In one atomic
// step, Begin validates the lease and appends the write to the lock's commit log. From then on any
// process can finish that write, and the next lease holder does so before it starts its own work.
// docs/design/README.md explains the reasoning with diagrams. This page specifies the protocol.
//
// # An example
//
// Sidecar A holds the lease on order-7 with fencing token 7.
//
//  1. A calls Begin for document d1, and the store accepts it. A writes d1 to CouchDB and calls
//     End, which removes d1 from the commit log.
//  2. A calls Begin for d2 and then stalls. Its lease expires, and sidecar B acquires the lease with
//     token 8.
//  3. The store replies "unsettled" to B's first Begin. B claims d2, delivers it through the CouchDB
//     [Replayer], records its outcome, and retries the Begin.
//  4. A wakes up. [Accepted.Late] is true, so A calls Abandon instead of sending d2. Its Begin for
//     d3 fails with lease_lost.
//
// # Scope
//
// The package provides the [Gate], through which the adapters (packages couch and rabbit) write,
// and the [Stamp] that is added to every accepted write. It settles the commits that other writers
// have left open, and sweeps locks that nobody acquires again.
//
// # Definitions
//
// docs/glossary.md defines the terms of the manual. The code also uses these:
//
//   - A commit is one write that the store has accepted. Its payload (the Effect field) is the
//     document write or the message, stored as bytes in the commit log.
//   - A writer is one process that begins commits under a lease.
//   - A settler is a process that finishes commits which their writer left open. It needs a
//     [Claim], an exclusive and expiring permission from the store, and sends the payloads through
//     a [Replayer].
//   - A takeover is the settlement of earlier writers' commits. The lock's Begins wait for it.
//   - A receipt is a copy of the store's record of an accepted commit or a lease. The client sends
//     the receipt back, so that a script can compare the record instead of validating it.
//   - A Valkey history is the store's data since its last restart or failover.
//
// # Rules
//
// The package never accepts a commit based on local state, such as a cache or a lease renewer. A
// script in the store decides on every commit, and the local clock only limits how long an accepted
// commit may be sent. The package never talks to CouchDB or RabbitMQ itself. Each adapter provides
// a [Replayer] for its kind of commit.
//
// # The protocol
//
// A lease can have several writers, one after another or concurrently: the sidecar that acquired
// it, the same sidecar after a restart, and a sidecar that has adopted it.
//
// Each commit is reserved for its writer during the arrival bound, F. That period starts when the
// store accepts the commit, and its end is called not_after. The writer can't observe the moment of
// acceptance, so it counts from just before it sent the Begin, and stops 0.5 s early.
//
//	State of a commit        Who may send its payload      Next step
//	not in the log           nobody                        Begin accepts it
//	open, before not_after   its writer, once              End or Abandon
//	open, after not_after    one settler, with a claim     End under the claim
//	ended, outcome recorded  nobody                        a repeated Begin returns the outcome
//
// After Abandon, the writer settles its own commit without waiting for not_after, because it knows
// that it has stopped sending.
//
// Messages are an exception to the third row. While RabbitMQ is slow or has a resource alarm, a
// writer may still send a message after not_after. The replayer for messages therefore first waits
// for the writer's connection to close. Package rabbit documents these rules.
//
// The commit log stores a document's payload only up to a size limit, 1 MiB by default, so a
// settler can't replay a larger write. Instead it finds the write in CouchDB, blocks it with a
// barrier revision, or quarantines it; see package docwrite.
//
// The store's replies have these meanings:
//
//	Begin  accepted      The payload may be sent until shortly before not_after.
//	       lease_lost    Nothing was accepted, and no copy of this request ever will be.
//	       unsettled     Other writers have open commits. The gate settles them and retries.
//	       refused       Nothing was accepted.
//	       no reply      The request may have been accepted, or may still be until its deadline.
//	End    removed       The outcome is stored, and the commit has left the log.
//	       settling      A settler may be sending the payload. End is retried until it finishes.
//	       no reply      End is retried.
//	Claim  entries       The settler may send these payloads until the claim expires.
//	       no reply      The claim may have been granted. Other settlers wait until it expires.
//
// A Begin that gets no reply is retried under the same attempt ID until the request's deadline. If
// there is still no reply, the gate withdraws (cancels) the commits and returns
// lease_outcome_unknown, even if a refusal arrives later. A caller that cancels its context doesn't
// count as a missing reply: the gate continues to wait for the reply for up to half of F.
//
// # One request at a time
//
// The Begins of a lock wait in a queue, and Begins that are queued together share one request to
// the store. The next request is sent only after the previous request has been answered. New
// commits also wait until any withdrawal of earlier commits of the same kind has finished. As a
// result, the commit log is in queue order, however the network delays or reorders requests.
//
// # Outcomes
//
// The store returns a receipt for each commit. End sends the receipt back with the outcome, so that
// the store can compare the log entry instead of validating it.
//
// A Begin that was retried gets no receipt. A delayed copy of that request may still arrive, and
// only an outcome record prevents the store from accepting the commit again. A cancelled commit
// frees its ID despite that record, so its outcome is sent a second time once no copy can be
// accepted anymore. If a commit has both a receipt and a generated ID ([leaseclient.Commit].Once),
// nobody can ask for its outcome, and the store writes no outcome record.
//
// A settler sends whatever it finds in the log. A worker can therefore be told that its write was
// refused only after the store has recorded that outcome ([Accepted.AwaitOutcomeStored]).
//
// Outcomes that need no outcome record are piggybacked on the lock's next Begin, or on the release
// of a job's lease. The queued outcomes of a lock are in one of these states:
//
//	State        Meaning                        Next state
//	idle         no outcome is queued           ready; delayed for a job's confirmed commit
//	delayed      waiting to be piggybacked      sending; ready after 20 ms, or when any other
//	                                            type of outcome is queued
//	ready        waiting for their own request  sending
//	sending      the oldest are in flight       delayed for a job or a busy lock, otherwise ready
//	                                            or idle; backing off if their own request fails
//	backing off  waiting after that failure     ready; sending if a call piggybacks them
//
// A lock counts as busy if a Begin has just carried its outcomes, or if its last request contained
// many outcomes. Outcomes are delayed only for a busy lock or a job's lock ([OutcomeBatch]). For
// any other lock no further call is expected, and a crash during the delay would cause a confirmed
// message to be published again. If a Begin is refused or gets no reply, the outcomes that it
// carried are sent in a request of their own.
//
// # Who waits for whom
//
//	Who       Waits for                            At most until
//	Begin     the settlement of earlier commits    its deadline
//	refusal   its End                              a timeout that the adapter documents
//	settler   the writer                           not_after
//	settler   another settler's claim              that settler fails once, or its claim expires
//	End       a settler's claim                    that settler fails once, or its claim expires
//	End       the settlement of a document that    a settler finishes (a withdrawal starts a
//	          a settler has already tried          settler)
//	replayer  the writer's connection to close     a timeout that the adapter documents
//	replayer  its server                           the claim expires; then it retries
//
// A replayer may be waiting for a writer whose End is in turn waiting for the claim. To break that
// cycle, a settler releases its claim after every failure and pauses before it claims again. No
// other wait depends on an earlier row of the table. [Coordinator.Blocked] reports the current
// waits.
//
// # When the store loses data
//
// A store that restarts without its latest writes begins a new history, and accepts no commits for
// F. By then, a writer that is still alive has abandoned the commits that it couldn't finish, and
// it asks the store to accept the lost commits again. If entries that it had already ended reappear
// in the log, the writer ends them again without resending them. If the lease is no longer valid,
// the outcome of a lost commit is reported as unknown ([Events].Forgotten). If the writer dies
// before this recovery, the commits are lost.
//
// A claim can outlast the store's pause. A settler therefore sends a payload only within F of a
// request whose reply contained that entry. After that, it must ask the store again first.
//
// # Why a previous holder's writes arrive first
//
//  1. The store accepts a writer's new commit only if the log contains no commit from an earlier
//     lease, from another writer, or from an earlier Valkey history. Two concurrent writers each
//     wait for the commits that the other had open at the time of the request.
//  2. An entry leaves the log only when its outcome is stored. The writer ends an entry once the
//     payload has arrived or can no longer arrive, and never while a settler may be sending it. A
//     settler ends an entry under its claim, on the same conditions. CouchDB can process a
//     settler's request after the claim has expired, so a writer neither cancels nor refuses a
//     document that a settler has tried. The next settler finds that write, replays it, or blocks
//     it with a barrier revision.
//  3. A settler sends nothing before not_after or after its claim has expired, and a writer sends
//     no document after not_after. Both check the boot clock immediately before the first byte. A
//     writer may send a message later, so a settler of messages also waits until RabbitMQ has
//     closed the writer's connection, or has been accepting messages for 15 s.
//
// By the time the store accepts a new holder's first commit, every write of the previous holders
// has therefore either arrived or will never arrive. A worker that is handed its lease after
// [Coordinator.SettleBefore] has returned can read all of those writes. A job always waits for
// SettleBefore; "Limits" describes the exception for other leases.
//
// Two risks remain. A process can be paused in the few instructions between the last check and the
// system call, and a server can act on data that it received before the connection was cut. Each
// adapter documents the consequences for its kind of write.
//
// # Limits
//
// docs/guarantees.md lists the guarantees that e2e/model checks, and docs/known-limits.md lists
// their exceptions. In addition:
//
//   - A worker that acquires a lease gets the response after at most 15 s, with a warning if
//     earlier writes are still unfinished. Its own writes then wait, but its reads may be stale. A
//     job doesn't start in that situation: its lease is released and acquired again. A program that
//     acquires a lease over TCP gets its response immediately, and the sidecar that adopts the
//     lease waits instead.
//   - An operator has to intervene if a quarantine is full, or if a server refuses the sidecar's
//     credentials. A lock's quarantine is full at 1,000 writes. New writes are then refused, but
//     writes that were already accepted can always be quarantined.
//   - The pause at the start of a new Valkey history is counted from the start of the server, or
//     from the first connection to a promoted replica. Taking a backup causes no pause, and neither
//     does adding or removing a replica.
//   - A message that the sidecar cancels after the store has accepted it, for example because its
//     channel has closed, is treated like a message that RabbitMQ has nacked.
//   - A lock can still be reported as blocked for up to 30 s after another sidecar has unblocked
//     it.
//   - Once a Valkey Cluster has marked a node without a replica as failed, calls for that node's
//     shards fail with lease_outcome_unknown, even though they had no effect.
package fence
