// Package child runs a worker as a child process of the sidecar, for as long as a lease is held.
//
// The package manages one process group at a time, along with any process that leaves that group.
// It starts the worker when the sidecar's event stream reports that the lease is held, and forwards
// signals to the worker. If the lease is lost, it sends the worker SIGTERM, and kills the worker
// after a grace period. It doesn't start a new worker, or let the sidecar release the lease, until
// every process of the previous worker has exited. All decisions about leases are made by the
// sidecar; this package only reacts to its events.
//
// If the sidecar is killed, the kernel kills the worker too. The worker's descendants survive that,
// but they carry an inherited tag by which they are found and killed before the next worker starts.
//
// # Signals
//
// docs/leader-election.md#stop-the-leader describes which processes receive a signal. SIGHUP is also
// forwarded. Ctrl-Z suspends the sidecar as well as the worker, so the lease may expire. Messages
// that the worker sent before it exited are still forwarded.
//
// # Limits
//
//   - The tag is stored in the soft limit on file locks (ulimit -x), which child processes inherit
//     and Linux doesn't enforce. A process escapes detection only if it changes both that limit and
//     its environment, or if another service started it on the worker's behalf.
//   - If a shell script forwards a signal itself, its worker receives the signal twice.
//   - If a wrapper exits on SIGTERM, the processes that it leaves behind receive SIGTERM and get
//     the rest of the grace period.
//   - The whole process group is signalled only when the lease is lost, when the grace period
//     expires, or when all of the worker's jobs are stale attempts (attempts that have lost their
//     lease but may still be running). For that last condition, the sidecar doesn't count auto-ack
//     jobs, or jobs from a queue with leases that keep running after they are acknowledged.
//   - If a worker pool is restarted because of a hung job while another job is running, the pool
//     waits for the hung job until the grace period expires.
//   - A worker that finishes its current job on SIGTERM, as the example workers do, uses the whole
//     grace period if that job hangs.
//   - On platforms other than Linux, and with the build tag "portable", only the worker's process
//     group is tracked. Every signal goes to the whole group, and the group keeps running if the
//     sidecar is killed.
//   - A worker that is suspended when there is no terminal keeps its lease. The sidecar logs a
//     warning about this.
package child
