// Package doctor checks a whole deployment as one sidecar sees it, and reports each
// problem with its remedy.
//
// # Scope
//
// The package owns the list of checks, each with a timeout, and the wording of the
// findings. It leaves the queries to the packages that know the servers, such as the
// lease store's examination and the guard's status.
//
// # Rules
//
// The package never writes anything that stays: a check that would need a write is
// reported as not checked. So is a check whose facts a server does not give: a check passes
// only on what it has seen. The package never shows a password, an address with one, or a
// server's own text. It only checks the setup, and never decides about a write.
//
// # Limits of the checks of dead letters
//
//   - Under a rule with a wildcard, an idle queue of jobs behind a retry queue can be taken for a queue of dead letters. Only a
//     low delivery limit is reported for it then. That does not happen while its workers run.
//   - At a shared dead-letter exchange, a queue is left out if it is bound only with the names of queues without leases. Any
//     other queue there is counted, also that of another service.
//   - Waiting dead letters draw a warning that does not fail --strict.
//   - Without the management API, the checks see only QUEUE.dead of a queue that the policy names without a wildcard. From
//     RabbitMQ 4.2.6 and 4.3.0 on, they cannot count it then.
//   - The management API shows a change only after some seconds.
package doctor
