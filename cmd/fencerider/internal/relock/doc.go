// Package relock moves a database's documents to new locks after a policy change has altered which
// lock they belong to. A lock is the lease store's record for one key, and a document's stamp says
// which lock it was written under. Moving a document means rewriting its stamp under a lease on the
// new lock. A run is one invocation of `fencerider relock`.
//
// # Scope
//
//   - Scanning a database page by page.
//   - Deciding whether each document is moved, needs no move or has to be skipped, with a fixed set
//     of reasons.
//   - Acquiring and releasing the leases that a run needs.
//   - The checkpoint file, from which an interrupted run resumes.
//
// [github.com/starintel/fencerider/couch.Restamper] reads and writes the documents.
//
// # Rules
//
//   - A run never changes a document's content.
//   - Every write goes through the gate, like any other fenced write.
//   - A run never overwrites a revision that it hasn't read.
//   - A run never moves a document while someone else holds the lease on its new lock.
//   - A run never revokes or force-releases anyone's lease.
//
// # Why this is safe
//
// Suppose that a document is stamped with lock A and has to move to lock B. Three things could
// interfere: a holder of A, a holder of B, and writes in the commit log of A or B that were
// accepted but whose sidecars have died.
//
//   - The run acquires B's lease, and the move is an ordinary commit under that lease: the store
//     accepts it, B's commit log records it, and the document gets B's fencing token. No one else
//     can write under B in the meantime. Writes already accepted from earlier holders of B are
//     finished first, and the store refuses any new writes from them. B's next holder gets a higher
//     token than the stamp. If this process dies, B's next holder or a sweeper finishes the move,
//     or finds that it is no longer possible. Running relock again is idempotent.
//   - The run doesn't acquire A's lease. It doesn't need that lease, and might never get it: when a
//     lock is split, the old lock stays in use for other documents. The move is conditional on the
//     revision that was read, so CouchDB never lets the move and a write by A's holder overwrite
//     each other. If the holder's write comes first, the move gets a conflict, and the run reads
//     the document again and moves the new revision. If the move comes first, the holder's write
//     fails with a conflict or lock_mismatch, and its worker is told that nothing was written.
//     Every write that was confirmed to a worker is therefore in a revision that precedes the move.
//   - A sidecar can die after the store has accepted its write under A but before the write was
//     sent to CouchDB. The worker was never told that the write succeeded, but settlement would
//     still send it. If the move came first, settlement would find another lock's stamp and mark
//     the commit as refused. That is allowed, but it would drop the write, so the run reads A's
//     commit log before it writes a page. If a document has an open commit there, the run waits for
//     that commit to finish and then reads the document again. If the wait times out, the document
//     is skipped and reported. The stamp contains only a hash of A, which is enough to find the
//     log. Commits under A that start later aren't a concern, because their sidecar is alive and
//     their writes are conditional on the revision.
//   - In a CouchDB cluster, a write under A and the move can both be stored, each with status 202.
//     Both writers then read the conflicting leaf revisions and keep the one with the higher
//     fencing token. Tokens of different locks aren't comparable, but all that matters is that both
//     writers choose the same leaf. A sidecar whose policy has `locks: shared` chooses by the time
//     of acceptance instead, and may disagree. With a CouchDB cluster, stop the workers that use
//     the old policy first.
//
// Documents whose rule has `locks: shared` can carry any lock's stamp, so they aren't moved.
//
// # Decisions
//
//   - Each document is written in its own request, and a few requests run concurrently. Concurrent
//     moves to the same lock share one write to the lease store. Each move has its own timeout, and
//     is retried and settled independently.
//   - Each lease is acquired once and released when the run finishes. If a run holds more than
//     [MaxLeases] leases, it releases the least recently used ones early.
//   - The run waits only once for a lock that someone else holds. For later documents of that lock,
//     it tries to acquire the lease without waiting.
//   - If an operator revokes or force-releases one of the run's leases, the run doesn't acquire
//     that lease again.
//   - If a worker keeps writing a document under the old lock, the run retries the move until
//     [Options].Wait has passed. It keeps the time between its read and its write as short as
//     possible, so that the move eventually gets in ahead of the worker's next write.
//   - The checkpoint is saved after each page, so a resumed run repeats at most one page.
package relock
