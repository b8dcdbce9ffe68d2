// Package why answers an operator's questions about all sidecars. It joins the lease store's records of a lock with the
// reports of package roster and the rows of package journal. The same code serves a sidecar's control socket and the
// commands that run without a sidecar.
//
//	question                                     for                  files
//	Why is this target stuck, and what helps?    why                  explainer.go, lock.go, advice.go
//	Who has written this document?               why --document       document.go, origin.go
//	Which job can be cancelled?                  why, cancel          startedjob.go, attempts.go, olderjob.go
//	Which runs have failed?                      failures, the page   failures.go, summary.go, recent.go, rejections.go
//	How is the fleet?                            sidecars, the page   fleet.go, overview.go
//	How long is the backlog?                     sidecars             backlog.go, broker.go
//	Which sidecars have the previous policy?     reload               stalepolicy.go
//
// # Rules
//
// The package never acquires or ends a lease, and never shows the content of a job or a write. It shows no lock outside
// the asker's scope. Of another owner it shows tokens, times and counts, and no name, host, queue, lease id, reason or
// destination, and no failed run. It only counts the rows that it hides, and only if the question names no job.
// A missing report does not prove that a sidecar is gone, so the result has a note for each gap.
//
// # Blocked locks
//
//	waits_for             cause                                              the wait ends
//	other_sidecar         another sidecar may still send accepted writes     within 5 s, or 10 s after that sidecar died
//	rabbitmq_connection   an earlier connection may still deliver messages   with that connection, or after 15 s
//	rabbitmq_alarm        RabbitMQ is short of memory or disk                with the alarm
//	rabbitmq, couchdb,    the server is unreachable, or refuses the          when the server responds
//	lease_store           sidecar's login; the log has the error
//	lease_store           after a restart of Valkey, writes pause, and an    within seconds
//	                      adopter waits for its holder's renewal
//	quarantine            the lock's quarantine is full                      when an operator retries or drops writes
//
// # Questions
//
//   - If the policy reads more than the target from a job, an idle lock is found only with flags such as --tenant. The answer
//     says so.
//   - A text is read as a target, then as a document, and then as the id of a job.
//   - A deleted document names its writer, too. A slash in the name of a database is written as %2F.
package why
