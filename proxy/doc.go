// Package proxy runs the sidecar process from startup to shutdown. It provides the listeners, the
// two Unix sockets that workers talk to, health checks, metrics and the status page, and it
// controls the order in which they start and stop.
//
// Related packages do the rest. Package leases renews the leases, package fixedtarget manages the
// lease on a fixed key (a key that the configuration names), and package handover replaces a
// worker. Package roster publishes reports for other sidecars, and package why explains the state
// of a key.
//
// This package and its subpackages may change in any version, so other programs must not import
// them.
//
// # Scope
//
// The package owns the control socket (HTTP with JSON), the event socket (one JSON object per
// line), the admin listener, and the shutdown sequence, which runs in named phases.
//
// # Rules
//
//   - The package never decides whether a write is allowed. It gives the adapters the lease that a
//     write presents, even if that lease is lost, and the lease store decides.
//   - It never blocks on a client of the event socket.
//   - It never reveals another owner's identity, a lock key or a raw error.
//   - It waits for every goroutine that it starts. At exit it waits only briefly, because a call to
//     an unresponsive store may outlast the shutdown timeout.
//
// # The event socket
//
// In this section, a stale attempt is an attempt at a job that has lost its lease or its channel
// but may still be running. The protocol's field names call it a lost job.
//
//   - A client may send its lines and close the connection without reading anything. The last line
//     needs no newline.
//   - The sidecar closes a client's event stream if the client's socket stays full for 10 s, if its
//     backlog is full, or if an event that reports a lost lease has been in the backlog for 10 to
//     15 s. The backlog holds 256 events, plus four for each lease that the sidecar may hold.
//     Closing the stream discards the backlog, so the client can read only what is already in its
//     socket, and the last line may be truncated. The sidecar still reads the client's lines, and
//     leases bound to the connection remain held until the client closes it.
//   - When an attempt becomes stale, the sidecar sends lease_lost before it releases the lease; see
//     [leases.Manager.MarkStale] for the exceptions. Jobs that share a lease share one event. If
//     that lease is revoked or expires before it is released, a second lease_lost reports that
//     reason.
//   - A lease ID appears in at most one list of a snapshot, and appears in "leases" before its job
//     is delivered. "lost_jobs" omits jobs that stop when their channel closes. Without a state
//     file, it also omits jobs from before the sidecar restarted. A lease that can't be resumed is
//     removed from "resuming" without an event.
//   - A supervisor of queue workers sends {"restarts":"worker"} after {"begin":"anew"}, as
//     `fencerider follow` does. It then receives restart_worker whenever a stale attempt blocks
//     further work. The event has only_lost_jobs set if no other job is running and the worker
//     hasn't had a job without a lease for 30 minutes.
//   - A client must treat a delivered, unacknowledged job as stale if a snapshot taken after the
//     delivery doesn't list the job's lease.
//   - No lease_lost is sent if the retry of a stale attempt will use the same lease. In that case,
//     a lease that arrived with a StarIntel message produces only lease_released with job_lost set.
//     A lease on the fixed key, or a lease acquired through the control socket, remains held.
//   - With FENCERIDER_LEASE_ON_LOSS=reacquire, a fixed key that was released because its worker
//     disconnected or went silent is acquired again when a worker connects.
//
// # The status page
//
// Anyone who can reach the admin listener sees the part of the page about this sidecar. The other
// sidecars and the answers of package why are shown only if the request comes from a loopback
// address with a loopback Host header, and only if the sidecar isn't shared by several workers. A
// local reverse proxy that sets such a Host and adds no forwarding header is treated as a local
// caller.
//
// The page queries the servers at most once every 5 s and shares the result among all callers, so
// the checks and the list of sidecars can be that old. It also answers at most one `why` query
// every 5 s, and records the query in the audit log. The page for a second query reloads itself
// until the rate limit lets it through.
//
// # When a reader, a disk or a client stalls
//
// None of these stalls delays lease renewals.
//
//	What stalls                    What happens
//	standard error                 Up to 8 MiB of log lines are buffered. Further lines are
//	                               dropped and counted. A worker under exec or follow shares the
//	                               descriptor, so its writes block as they would without a sidecar.
//	a reader of events             Its stream is closed, as described above. On the lease API, a
//	                               single write may take 10 s.
//	the audit file or database     Up to 4,096 events are buffered. Further events are dropped and
//	                               counted. A revocation takes effect, but returns
//	                               lease_outcome_unknown. The same applies if the log is the only
//	                               audit sink and has stalled.
//	the state file                 Jobs at the worker continue, subject to their timeouts. A new
//	                               job keeps its lease but isn't delivered, because a restarted
//	                               sidecar wouldn't know about it. Acquiring a fixed key blocks,
//	                               and so does the first connection of that key's worker.
//	the temporary directory        A request with an attachment blocks. So does an AMQP connection
//	                               that stores a held message there; after two missed heartbeats,
//	                               RabbitMQ requeues that connection's jobs.
//	the policy or a certificate    The reload blocks, and the previous versions stay in effect.
//	                               A status request waits up to 0.5 s for the policy file.
//	the API key file               Requests that use an API key block.
//	the trace collector            Spans are dropped.
//	a worker that reads no frames  Its deliveries are paused once 8 MiB are buffered, and its
//	                               connection is closed at 64 MiB.
//	a client's request             Headers may take 10 s, or 5 minutes on the CouchDB listener.
//	                               Bodies of lease API requests and of fenced writes have
//	                               timeouts. Other bodies block only their own connection.
//	a client's read of a response  The request stays open. If the response to a fenced write is
//	                               larger than the socket buffer, the write keeps its concurrency
//	                               slot, and any lease that was acquired for it.
//	accept, out of descriptors     New connections queue in the kernel. Each listener retries at
//	                               least once a second.
//
// # Shutdown
//
// Under exec and dev, a shutdown first waits for the worker to exit. During that time the sidecar
// still grants and renews leases and sends events.
//
// A shutdown waits for writes before it releases the leases. It closes CouchDB changes feeds
// immediately, unless they are due to finish within 10 s. Other reads may continue for
// FENCERIDER_DRAIN_TIMEOUT after the leases are released. The process then waits at most 20 s for
// its files and the audit database, and 30 s for standard error.
//
// # Resumed leases
//
// After the sidecar restarts, writes fail with a retryable 503 until the store has confirmed the
// leases listed in the state file. Only one process can use a state file at a time, and the file is
// valid until the machine reboots. The ".next" file in the same directory is safe to delete.
//
// If Valkey restarts while the sidecar is down, leases acquired through the control socket aren't
// resumed. Acquire them again once their TTL has passed. A lease that was granted just before a
// crash may not be resumed either, because the sidecar responds before it writes the state file.
//
// # Decisions
//
//   - A lost lease stays in the lease table until another lease on the same identity replaces it,
//     or until it is evicted as the oldest of too many lost leases. Writes under it are sent to the
//     store, which refuses them. The sidecar's local state never refuses or allows a write.
//   - The sidecar keeps running while a server is unreachable. It reports that it isn't ready,
//     refuses every write with the reason, and recovers automatically.
//   - To check RabbitMQ, the sidecar opens a short-lived connection at most once every 10 s.
//   - Refused credentials are reported as "login refused" and retried at least once a minute.
//     CouchDB 3.4 and later locks out users after repeated failures, so with those versions, or if
//     CouchDB hides its version, the sidecar retries after 3 s, after 30 s, and then every 160 s
//     (see Logins in couch/client). Running commands, or changing the password while many requests
//     are in flight, can still cause a lockout.
//   - The sidecar requires working RabbitMQ credentials only if it logs in on behalf of its
//     workers. It requires working CouchDB credentials unless it is in observe mode and the workers
//     log in with their own.
//   - A worker is notified of a lost lease before the sidecar takes any action on the loss.
//   - A worker is notified of a new lease only after the commits of earlier leases have finished.
//     Fencing would keep the writes in order anyway, but the worker could read a document before an
//     earlier write has arrived, and then overwrite that write.
//   - The control socket trusts the local user: its file mode and the peer's credentials decide who
//     may connect. It offers no operation that needs stronger authentication.
//
// # A worker without a consumer
//
// Many AMQP clients keep running after their connection breaks, and never consume again. The
// sidecar therefore measures how long its worker has had no consumer and no job, and has sent no
// basic.get (noconsumer.go). A stale attempt doesn't count as a job. Time isn't counted while
// RabbitMQ is unreachable, while the sidecar is passive or doesn't hold the lease on its fixed key,
// or before the worker is known to be a consumer. The sidecar knows that from a policy rule for
// jobs, from [Options].NoConsumerTimeout being set, or from the worker's first consumer.
//
// After NoConsumerTimeout, a queue worker is restarted in the same way as for a stale attempt, and
// the lease on a fixed key is released with the reason worker_silent. The timeout must be longer
// than the worker's startup time, its longest pause between polls, and the longest work that it
// does after an acknowledgement. Any consumer resets the timer, including a consumer of a reply
// queue or of another process behind the same sidecar.
package proxy
