// Package cancel implements the operator's side of `fencerider cancel`. It stops a job that has
// already started, and asks a sidecar to reject the job's message. The command works directly on
// the lease store and doesn't need a running sidecar, because under `exec` a job that crashes its
// worker takes the sidecar down too.
//
// This package may change with any version: other programs must not import it.
//
// # Steps
//
//  1. [Canceller.Prepare] checks the operator's API key, finds the job, and checks that the job's
//     queue has a dead-letter queue. It doesn't change any job or lease. The job is looked up in the
//     sidecars' roster reports, which activity.go in proxy builds and startedjob.go in proxy/why
//     reads. A sidecar whose report is too full to list all of its jobs is first asked to include
//     the key; see requests.go in package roster.
//  2. [Prepared.Run] writes an audit event and puts a cancel request in the lease store; see package
//     cancellation in fence/jobs.
//  3. Run force-releases the lease of the job's current attempt, so the attempt's later writes are
//     refused. Package acquire recognizes this release by its incident ID, and lets the key's next
//     job start immediately.
//  4. A sidecar is notified of the release (leaselistener.go in proxy), takes the request (cancel.go
//     in fence/jobs), and rejects the message (canceljob.go in rabbit/dispatch).
//  5. The command withdraws the request unless a sidecar has taken it, and reports what is known for
//     certain about the job.
//  6. With [Options.RestartWorker], the sidecar asks the worker's supervisor for a restart if the
//     attempt is still running; see restart.go in fence/jobs. The command then polls the roster
//     reports until the attempt has stopped.
//
// # Identifying the job
//
// AMQP messages have no unique identity, and identical messages have the same digest. A digest
// alone could therefore match a later, identical message. To cancel a job in its first attempt, the
// operator must also pass the attempt's fencing token, or pass the job's ID instead of the digest.
//
// A retry is cancelled whatever its token is, because a job that always fails gets a new token
// before the operator can paste the command.
//
// # Limits
//
//   - docs/known-limits.md#cancelling-a-job lists the cases in which cancelling can lose work.
//   - Only jobs under a rule with per_target: one can be cancelled. The command can't remove a job
//     from a stream, or stop an attempt that runs under an adopted or shared lease.
//   - A job that is waiting to be retried can only be rejected once a worker has the capacity to
//     fetch it. If the sidecar then fails to read the cancel request, the job runs.
//   - To avoid using up a quorum queue's delivery limit, a sidecar may hold a waiting job after its
//     worker has disconnected. That job is rejected only after a worker has fetched it again, so
//     the command may time out first.
//   - A sidecar reads the store once before each retry, and one to three times a second while it
//     delays a retry. A first attempt costs no read.
//   - A worker is restarted only if its own sidecar sees the cancel request, and the planned
//     restart is forgotten if that sidecar restarts. The command can't tell whether an attempt has
//     stopped once the attempt's sidecar has exited.
//   - If the command is killed, its request remains in the store for up to [cancellation.Lifetime].
//   - The API key is checked by the command itself. The check identifies the principal for the
//     audit log and prevents mistakes, but it can't stop anyone who knows the lease store's
//     password. An API key that is scoped to one key can also restart a worker that is running jobs
//     of other keys.
package cancel
