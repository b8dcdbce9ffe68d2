// Package doctor checks a whole deployment from the point of view of one sidecar, and reports each
// problem together with its remedy.
//
// # Scope
//
// This package defines the checks, their timeouts and the wording of their findings.
// Server-specific queries, such as examining the lease store or reading the status of a CouchDB
// guard, belong to the packages for those servers.
//
// # Rules
//
//   - Checks never make a lasting change. A check that would need one is reported as "not checked".
//   - A check passes only on what it has observed. If a server doesn't provide the information, the
//     check is reported as "not checked".
//   - Findings never contain a password, a URL with a password, or a server's own error text.
//   - The package only checks the setup. It plays no part in deciding whether a write is allowed.
//
// # Limits of the dead-letter checks
//
//   - If a policy rule has a wildcard, a job queue that is fed by a retry queue can be mistaken for
//     a dead-letter queue while it has no consumers. The only problem reported for that queue is
//     then a low delivery limit.
//   - On a shared dead-letter exchange, a queue is ignored if all its binding keys are names of
//     queues whose jobs get no leases. Every other bound queue is counted, even if it belongs to
//     another service.
//   - Messages in a dead-letter queue cause a warning, but that warning doesn't fail --strict.
//   - Without the management API, the checks see only QUEUE.dead, and only for queues that the
//     policy names without a wildcard. From RabbitMQ 4.2.6 and 4.3.0 on, they can't count its
//     messages either.
//   - The management API takes a few seconds to reflect a change.
package doctor
