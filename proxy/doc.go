// Package proxy is the running sidecar: its listeners, the two unix sockets that workers talk to, health, metrics, the status page,
// and the order of startup and shutdown. Package leases keeps the leases, fixedtarget the one that the configuration names, and
// handover replaces a worker. Package roster reports to other sidecars, and package why explains a target.
//
// This package and those below it may change with any version: other programs must not
// import them.
//
// # Scope
//
// The package owns the control socket (HTTP with JSON), the event socket (one JSON object a line), the admin listener, and the
// shutdown in named phases.
//
// # Rules
//
// The package never decides whether a write may pass. It gives the adapters the lease that a write presents, lost or not, and the
// store decides. It never waits for a reader of events, and never shows another owner's identity, a lock key or a raw error. It
// waits for every goroutine that it starts. At exit that wait is short, because a call to an unresponsive store may outlast the
// shutdown timeout.
//
// # The event socket
//
//   - A client may send its lines and close the connection without reading. The last line needs no newline.
//   - The stream of a client ends when its socket stays full for 10 s, when its backlog is full, or when a loss has
//     waited in that backlog for 10 to 15 s. The backlog holds 256 events, and four for each lease that the sidecar may hold.
//     It is dropped, so the client reads only what its socket holds, and the last line may be cut. The client's lines are
//     still read, and its bound leases last until it closes the connection.
//   - A lost job gets lease_lost before its lease is released; [leases.Manager.MarkStale] has the exceptions. Jobs that share a
//     lease get one event. If that lease is revoked or expires before its release, a second lease_lost has that reason.
//   - A lease id is in at most one list of a snapshot, and is in "leases" before its job is delivered. "lost_jobs" lacks the
//     jobs that end with their channel, and those from before a restart without a state file. A lease that cannot be resumed
//     leaves "resuming" without an event.
//   - A supervisor of queue workers sends {"restarts":"worker"} after {"begin":"anew"}, as `fencerider follow` does. It gets
//     restart_worker when a lost job is in the way. That event has only_lost_jobs if no other job runs, and the worker has had no
//     job without a lease for 30 minutes.
//   - A job in hand is lost if a snapshot from after its delivery lacks its lease.
//   - If a lost job's next run has the same lease, there is no lease_lost. A lease that came with StarIntel's message then gets
//     only lease_released with job_lost. A lease of the fixed target or of the control socket stays held.
//   - With FENCERIDER_LEASE_ON_LOSS=reacquire, the fixed target of a worker that was gone or silent is acquired again when a
//     worker connects.
//
// # The status page
//
// Every caller of the admin listener sees this sidecar's part. The other sidecars and the answers of package why need a caller
// on loopback with a loopback Host, and a sidecar that no workers share. A local proxy that sets such a Host and no forwarding
// header passes for a local caller. All callers share one reading of the servers in 5 s, so checks and fleet can be that old.
// Apart from that reading, the page answers one question in 5 s and audits it. A second question reloads itself until its turn.
//
// # When a reader, a disk or a client stalls
//
// Renewals wait for none of these.
//
//	what stalls                    what happens
//	standard error                 8 MiB of lines wait, and further ones are dropped and counted. A worker under exec or
//	                               follow shares the descriptor, so its own writes block as without a sidecar.
//	a reader of events             Its stream ends, see above. On the lease API, one write may take 10 s.
//	the audit file or database     4,096 events wait, and further ones are dropped and counted. A revocation takes effect,
//	                               and answers lease_outcome_unknown. So it does if a stalled log is the only audit.
//	the state file                 Jobs in hand go on, within their time limits. A new job keeps its lease and is not handed
//	                               out, since the next sidecar would not know of it. A fixed target's acquisition waits,
//	                               and so does the first connection of its worker.
//	the temporary directory        An attachment's request waits. So does an AMQP connection that keeps a held message
//	                               there; after two missed heartbeats RabbitMQ requeues its jobs.
//	the policy or a certificate    The reload waits, and the old ones stay in force. The status waits 0.5 s for the policy.
//	the key file                   Requests with an API key wait.
//	the collector of traces        Spans are dropped.
//	a worker that reads no frames  Its deliveries wait from 8 MiB on, and its connection is closed at 64 MiB.
//	a client's request             A head may take 10 s, or 5 minutes for CouchDB. The bodies of the lease API and of
//	                               fenced writes have time limits. Other bodies hold up only their own connection.
//	a client's read of a response  Its request stays open. A fenced write with a response larger than the socket's buffer
//	                               keeps its place among the concurrent writes, and a lease that came with it.
//	accept, without descriptors    New connections wait in the kernel. Each listener retries at least once a second.
//
// Under exec and dev, a shutdown first waits for the worker, which still gets leases, renewals and events.
// A shutdown waits for writes before it releases the leases. It cuts feeds of changes at once, unless they end within 10 s.
// Other reads get FENCERIDER_DRAIN_TIMEOUT after the release. The process then waits at most 20 s for its files and the audit
// database, and 30 s for standard error.
//
// # Resumed leases
//
// After a restart of the sidecar, writes get a retryable 503 until the store confirms the leases of the state file. That file
// serves one process at a time, and is valid until the machine reboots. The file ".next" beside it is safe to delete.
//
// If Valkey restarts while the sidecar is down, leases of the control socket are not resumed. Acquire them again after their TTL.
// A lease that was granted just before a crash may not be resumed either, since the sidecar responds before it writes the state file.
//
// # Decisions
//
//   - A lost lease stays in the table until another lease of its identity replaces it, or
//     until it is the oldest of too many. Its writes go to the store, which refuses them.
//     The sidecar's own state neither refuses a write nor lets one pass.
//   - The sidecar keeps running while a server is unreachable. It reports that it is not
//     ready, refuses every write with the reason, and recovers by itself.
//   - To check RabbitMQ, the sidecar opens a short connection, at most every 10 s. A refused login shows as
//     "login refused", and is tried again at least once a minute; CouchDB gets fewer tries, because of its lockout
//     (Logins in couch/client): from 3.4 on, or if it hides its version, after 3 s, after 30 s, and then every 160 s. Commands, or
//     a change of the password during many requests, can still cause a lockout. The sidecar needs its RabbitMQ login only if it logs in
//     for its workers. It needs its CouchDB login, unless it only observes and workers log in by themselves.
//   - A worker learns of a loss before the sidecar does anything about it.
//   - A worker learns of a lease only when the commits of earlier leases are finished. The
//     fence keeps writes in order without that. But a worker could read before an earlier
//     write has arrived, and then overwrite it.
//   - The control socket trusts the local user: file mode and peer credentials
//     decide who may connect. It offers nothing that needs more than that.
//
// # A worker without a consumer
//
// Many clients live on after a broken connection, and never consume again. So the sidecar counts the time in which its worker has
// neither a consumer nor a job, and sends no basic.get (noconsumer.go). A lost job is no job here. Time does not count while RabbitMQ
// is unreachable, while the sidecar is passive or lacks its fixed lease, and before a worker is known to consume: from a rule for
// jobs, from [Options].NoConsumerTimeout, or from its first consumer.
//
// After NoConsumerTimeout a queue worker is restarted as for a lost job. A fixed lease is released with the reason worker_silent.
// The limit must be above the worker's start, its longest pause between two polls, and its longest work after an acknowledgement.
// Any one consumer satisfies it, also one of a reply queue or of another process behind the same sidecar.
package proxy
