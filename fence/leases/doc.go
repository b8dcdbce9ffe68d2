// Package leases keeps the leases of one sidecar: it renews them, ties them to their workers, resumes them after a crash,
// and releases them.
//
// # Scope
//
// [Manager] has one record for each lease. It looks leases up for the adapters, acquires leases for jobs and writes (the
// pool), writes the leases into the state file, and reports each request to its [Auditor]. Package jobs is its caller,
// and follows one job through both packages.
//
// # Rules
//
// The package has no socket, and does not know the sidecar's fixed target. The manager never calls its [Listener] while it holds
// its lock. A lease in the state file counts as held only after the store has renewed it.
//
// # The steps of a lease
//
//	step         meaning                                          who may use the lease
//	recovering   in the state file; the store is being asked      nobody; a write is told to try again
//	sealed       renewed, and kept for a new worker               nobody
//	settling     renewed; writes of earlier leases are finished   writes, which wait; no worker is told yet
//	announced    renewed                                          workers
//	leaving      its writes are finished, then it is released     the store decides
//	ended        lost or released                                 nobody; a write presents it, and the store names the reason
//
// A lease only moves down this list. A failed release is retried until the TTL has passed.
//
// # The pool
//
// A lease for writes is kept while it is used, and for the idle time after that. Each job gets a new lease: an earlier lease of
// the pool is released first, and the lease is released when the job ends. Writes may join the lease of a job.
//
// After each conflict the store tells the holder that a sidecar waits. If it cannot, the waiter reports that to all sidecars
// (contention.go). The holder of a lease for
// writes then releases it as soon as it is idle, and holds new writes back until the running ones have ended. It leaves the lock
// to the waiters for a moment. Waiting writes have no order: a write that had to wait for earlier jobs of its target could wait
// for the job that makes it. A report can get lost, and earlier releases ignore it; the lease then ends with its idle time.
//
// [Manager.ReleaseFinished] is the only release during which the keeper still runs. The lease stays announced if the store does
// not release it, since its job may have to run again.
package leases
