// Package child runs a worker as a child of the sidecar, for as long as a lease is held.
//
// It owns one process group at a time, and every process that leaves this group. It starts the worker when the events say that the lease
// is held, and passes signals on. When the lease is lost, it asks the worker to end, and kills it after a while. It never starts a second
// worker, and never lets the sidecar release the lease, before every process of the first worker is gone. It never decides about leases:
// that is up to the sidecar whose events it reads. The kernel kills a worker whose sidecar is killed; children of that worker are
// found by their tag and killed before the next worker starts.
//
// # Signals
//
// docs/without-a-queue.md#stopping says which processes get a signal. SIGHUP is passed on, too. Ctrl-Z also stops the sidecar, so
// the lease can expire. Messages that the worker has sent before its exit are still forwarded.
//
// # Limits
//
//   - The tag is the soft limit of file locks (ulimit -x), which Linux hands down and does not enforce. A process is
//     missed only if it has changed both this limit and its environment, or if another service has started it for the
//     worker.
//   - A shell script that forwards a signal by itself makes its worker get the signal twice.
//   - When a wrapper exits at SIGTERM, the processes that it leaves get SIGTERM and the rest of the grace period. The
//     whole group gets a signal only when the lease is lost, the worker has only lost jobs, or the grace period is over. The
//     sidecar does not count a job with auto-ack, or one that goes on after its acknowledgement in a queue with leases.
//   - If another job runs when a restart begins, a pool waits for its hung job until the grace period is over.
//   - A worker that finishes its job at SIGTERM, as the examples do, takes the whole grace period if that job hangs.
//   - On other systems than Linux, and with the build tag "portable", a worker is only its process group. The whole group
//     gets every signal, and outlives a sidecar that is killed.
//   - A worker that is stopped without a terminal keeps its lease, and the log says so.
package child
