// Package leases manages the leases that one sidecar holds. It renews them, releases them when
// their worker is gone or no longer needs them, and resumes them after a crash.
//
// # Scope
//
// [Manager] has one record per lease. It looks up leases for the CouchDB and RabbitMQ adapters,
// acquires leases for jobs and writes, saves leases in the state file, and reports every store
// request to its [Auditor]. Package jobs calls the manager, and its documentation traces a job
// through both packages.
//
// Two terms recur:
//
//   - A lease's keeper ([leaseclient.Keeper]) renews the lease and detects its loss.
//   - The pool is the set of sidecar-managed leases, which the sidecar acquires automatically for a
//     job or a write without a worker asking for them.
//
// # Rules
//
// The package opens no sockets, and knows nothing about the sidecar's fixed key. The manager never
// calls its [Listener] while holding its mutex. A lease that is loaded from the state file counts
// as held only after the store has renewed it.
//
// # The phases of a lease
//
//	phase              meaning                                     who may use the lease
//	recovering         loaded from the state file, and not yet     nobody; writes are told to retry
//	                   confirmed by the store
//	awaitingHandOver   renewed, and reserved for a new worker      nobody
//	settling           renewed; the accepted writes of earlier     writes, which wait; workers
//	                   leases are being completed                  haven't been notified yet
//	announced          renewed                                     workers
//	releasing          its accepted writes are being completed,    the store decides
//	                   after which it is released
//	ended              lost or released                            nobody; the store refuses writes,
//	                                                               and gives the reason
//
// A lease only ever moves down this list. A failed release is retried until the lease's TTL has
// elapsed.
//
// # The pool
//
// A lease that was acquired for writes is held while it is in use, and for the idle timeout
// afterward. Each job is given a new lease: any earlier sidecar-managed lease on the key is
// released first, and the job's lease is released when the job ends. Writes may share a job's
// lease.
//
// When an acquisition finds a lock held, the store notifies the holder that another sidecar is
// waiting. If the store can't, the waiting sidecar broadcasts that itself (contention.go). If the
// lease was acquired for writes, its holder then releases it as soon as it is idle, and delays new
// writes until those in flight have finished. The holder also waits briefly before reacquiring the
// lock, to give the other sidecar a chance. The notification can be lost, and older Fencerider
// versions ignore it; the lease is then released after the normal idle timeout.
//
// Unlike jobs, waiting writes aren't served in order. A write that had to wait for earlier jobs on
// its key could end up waiting for the very job that is making the write.
//
// [Manager.ReleaseFinished] is the only release that is sent while the lease is still being
// renewed. If the store doesn't release the lease, it remains in the announced phase, because its
// job may have to be retried.
package leases
