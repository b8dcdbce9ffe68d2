// Package why answers an operator's diagnostic questions about all sidecars of a namespace. It
// combines three sources: a lock's records in the lease store, the status reports that the sidecars
// publish (package roster), and the failure journal (package journal). The same code serves a
// sidecar's control socket and the commands that run without a sidecar.
//
//	question                                      used by                 files
//	Why is this key blocked, and what helps?      why                     explainer.go, lock.go, advice.go
//	Who wrote this document?                      why --document          document.go, origin.go
//	Which job can be cancelled?                   why, cancel             startedjob.go, attempts.go, olderjob.go
//	Which attempts failed?                        failures, status page   failures.go, summary.go, recent.go, rejections.go
//	What are all the sidecars doing?              sidecars, status page   fleet.go, overview.go
//	How many jobs are queued?                     sidecars                backlog.go, broker.go
//	Which key stalls a queue?                     all of the above        stalls.go, stalllimits.go
//	Which sidecars still use the old policy?      reload                  stalepolicy.go
//
// # Rules
//
// The requester is the principal on whose behalf a question is answered. Its scope is the set of
// locks that it may access.
//
//   - The package never acquires or releases a lease, and never shows the content of a job or a
//     write.
//   - Locks outside the requester's scope are never shown.
//   - For leases and jobs of another owner, answers show only fencing tokens, times and counts.
//     They omit names, hosts, queues, lease IDs, reasons, write destinations and failed attempts.
//   - Hidden journal rows are only counted, and even that count is omitted if the question selects
//     specific jobs.
//   - A missing report doesn't prove that a sidecar has exited, so answers include a note wherever
//     information may be missing.
//
// # Blocked locks
//
// New writes to a lock can be blocked for these reasons:
//
//	waits_for             cause                                              unblocked
//	other_sidecar         another sidecar may still send accepted writes     within 5 s, or 10 s after that sidecar died
//	rabbitmq_connection   an earlier connection may still deliver messages   when that connection closes, or after 15 s
//	rabbitmq_alarm        RabbitMQ is low on memory or disk space            when the alarm clears
//	rabbitmq, couchdb,    the server is unreachable or refuses the           when the server responds
//	lease_store           sidecar's credentials (the error is logged)
//	lease_store           Valkey restarted: writes pause, and an adopted     within seconds
//	                      lease waits for its holder to renew it
//	quarantine            the lock's quarantine is full                      when an operator retries or drops writes
//
// # Questions
//
//   - The text of a question is looked up first as a key, then as a document, and finally as a job
//     ID.
//   - If the policy takes other parts of the lock identity from the job as well as the key, an idle
//     lock can be found only with flags such as --tenant. The answer then includes a note that says
//     so.
//   - The writer of a deleted document is reported too. A slash in a database name must be written
//     as %2F.
package why
