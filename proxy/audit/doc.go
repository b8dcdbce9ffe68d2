// Package audit records who requested each lease operation, and with what result.
//
// # Scope
//
// The package defines [Event], and [Log], which fills in and validates each event. Events are
// written to the process log and to two optional sinks: a file that is synced and rotated, and a
// CouchDB database.
//
// Sinks receive every event. The process log is sampled: by default, it shows ten events per minute
// for each combination of type and code, and only counts the rest. [Type.Privileged] events are
// never sampled, and are logged even if the log level is warn.
//
// If no sink is configured, the process log is the only record, so less is sampled. It then shows
// every authenticated request to the lease API, and the first refused write for each combination of
// lease and code. Further refused writes, requests without a valid credential, and events that the
// sidecar generates itself are still sampled.
//
// # Rules
//
// An event never contains a credential's secret, lease metadata, a request body, a lock key, a
// backend's commands or error text, or another owner's fields. The only free text is an
// administrator's reason, in which secrets are masked. Every other field is either a validated
// identifier, such as a database name, or a value from a fixed set.
//
// # Decisions
//
//   - Force-release and revoke are recorded with [Log.RecordDurably] before they report success,
//     and are refused while a sink is failing (see [Log.Healthy]). The lease store also writes its
//     own event atomically with the operation, so that event can't be lost. The events in this
//     package are the ones meant for people to read.
//   - For all other operations, a failing sink only raises an alert. The operator is notified of a
//     full disk, but work continues.
//   - An event's timestamp comes from the lease store's clock if the store made the decision, and
//     from the local clock otherwise. [Event.TimeSource] records which clock was used.
package audit
