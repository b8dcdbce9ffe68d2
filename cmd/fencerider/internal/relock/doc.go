// Package relock moves the documents of a database to new locks, after a change of the policy that
// tells which lock a document belongs to.
//
// # Scope
//
//   - The walk over a database, page by page.
//   - The decision whether a document is moved, stays as it is or is skipped, with a closed set of
//     reasons.
//   - The leases of a run.
//   - The checkpoint, from which a run continues after it was stopped.
//
// Documents are read and written by [github.com/starintel/fencerider/couch.Restamper].
//
// # Rules
//
//   - A run never changes the content of a document.
//   - It never writes without the gate.
//   - It never overwrites a revision that it has not read.
//   - It never moves a document whose new lock somebody else holds.
//   - It never takes a lease away from anybody.
//
// # Why this is safe
//
// A document carries the stamp of lock A, and is to carry the stamp of lock B. Three things could
// interfere: a holder of A, a holder of B, and accepted writes in the log of A or B whose sidecars
// are gone.
//
//   - The run acquires B's lease, and the move is a commit of that lease like any other. The store accepts it, B's log
//     has it, and the document carries B's token. So nobody else writes under B during the run. Accepted writes of
//     earlier holders of B are finished first, and the store refuses their other writes. B's next holder has a higher
//     token than the stamp. If this process dies, B's next holder or a sweeper finishes the move, or finds that it is
//     no longer possible. A second run changes nothing that is already done.
//   - The run does not acquire A's lease, because it does not need it. The move is conditioned on the revision that was
//     read, so CouchDB takes either the move or a write of A's holder, never one over the other. When the holder's
//     write is first, the move is a conflict. The document is then read again, and the new content is moved. When the
//     move is first, the holder's write is a conflict or a lock_mismatch, and its worker is told that nothing was
//     written. So every write that was acknowledged to a worker is in a revision before the move. Also, A's lease may
//     never become free: if a lock is split, the old lock stays in use for other documents.
//   - A sidecar can die after its write was accepted under A and before the write was sent. Nobody
//     has told the worker that this write succeeded, but settlement would still send it. If the move
//     came first, the settler would find the stamp of another lock and end the commit as refused.
//     That is allowed, but the write would be lost. So the log of A is read before a page is
//     written. A document with an open commit in that log waits until the commit has ended, and is
//     then read again. When that takes too long, the document is skipped and reported. The stamp
//     has only a hash of A, which is enough to find the log. A commit of A that begins later has a
//     living sidecar, and its write is conditioned on the revision.
//   - On a cluster of CouchDB nodes, a write of A and the move can both be stored, each with the status 202. Both
//     writers then read the leaves and keep the one with the higher fencing token. Tokens of two locks say nothing
//     about each other, but it is enough that both writers keep the same leaf. A sidecar whose policy has `locks:
//     shared` decides by the time of acceptance instead. So stop the workers of the old policy first if CouchDB is a
//     cluster.
//
// Documents of a rule with `locks: shared` may carry the stamp of any lock, so they are not moved.
//
// # Decisions
//
//   - Documents are written one by one, a few at a time. Moves of one lock that come together share
//     a write of the lease store. Each move has its own time limit, and is repeated and settled by
//     itself.
//   - A lease is acquired once for a run and released at the end. Above [MaxLeases] locks, the
//     leases that were used longest ago are released earlier.
//   - The run waits only once for a lock that somebody holds. Later documents of that lock are tried
//     without a wait.
//   - A lease that an operator takes away is not acquired again in that run.
//   - A document that a worker of the old lock writes all the time is tried until [Options].Wait has
//     passed. The time between reading and writing it is as short as possible, so that sooner or
//     later the move is faster than the worker's next write.
//   - The checkpoint is written when a page is finished. A run that was stopped repeats at most one
//     page.
package relock
