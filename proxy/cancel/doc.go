// Package cancel is the operator's side of `fencerider cancel`: it stops one job that has begun, and
// has a sidecar reject that job. It works on the lease store, and needs no running sidecar. Under
// `exec`, a job that kills its worker ends the sidecar, too.
//
// This package may change with any version: other programs must not import it.
//
// # The steps
//
//  1. [Canceller.Prepare] checks the operator's API key, finds the job, and checks that its queue
//     keeps dead letters. It changes no job or lease. Each sidecar reports its jobs (activity.go in proxy,
//     and package roster), and begun.go in proxy/why reads those reports. A sidecar with more jobs
//     than its report holds is first asked to include the key; see requests.go in package roster.
//  2. [Prepared.Run] writes the audit event, and places a request in the lease store; see
//     package cancellation in fence/jobs.
//  3. It force-releases the lease of the job's run, so the run's later writes are refused. Package
//     acquire knows that release by its incident id, and lets the key's next job begin at once.
//  4. A sidecar hears of that release (leaselistener.go in proxy), takes the request (cancel.go in
//     fence/jobs), and rejects the message (canceljob.go in rabbit/dispatch).
//  5. The command withdraws the request unless a sidecar has it, and reports what is certain.
//  6. Under [Options.RestartWorker], the sidecar has the worker restarted if the run goes on; see
//     restart.go in fence/jobs. The command then watches the sidecars' reports for the run's end.
//
// # Which job is meant
//
// A message has no identity, and equal messages have the same digest. So a first run is stopped
// only by its token or its id, since it may belong to a later equal message. A further run is
// stopped whatever its token is, since a job that always fails has a new token before the operator
// has pasted the command.
//
// # Limits
//
//   - docs/known-limits.md#cancelling-a-job has the limits by which work can be lost.
//   - A job needs a rule with per_target: one. The command cannot remove a job of a stream, or a run
//     under an adopted or shared lease.
//   - A job between two runs needs a worker with room. It runs if its sidecar fails to read the request.
//   - To save deliveries of a quorum queue, a sidecar can keep a waiting job after its worker has
//     left. That job is rejected only once a worker has fetched it again, so the wait can end first.
//   - A sidecar reads the store once before each further run of a job, and one to three times a
//     second while it holds such a job back. A first run costs no read.
//   - A restart reaches only a worker whose sidecar meets the request, and a restart of that sidecar
//     forgets it. The watch cannot see the end of a run whose sidecar has ended.
//   - A request outlasts a killed command by [cancellation.Lifetime].
//   - The command itself checks the API key. That check gives the audit its principal, and prevents
//     mistakes. It cannot stop somebody who has the password of the lease store. An API key for one
//     key can restart a worker that has jobs of others.
package cancel
