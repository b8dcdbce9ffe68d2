// Package audit records every request about leases: its caller, its operation and its result.
//
// # Scope
//
// The package owns [Event], [Log], which completes and checks every event, and the sinks: the process log, a file that is synced and
// rotated, and a CouchDB database. The file and the database get every event, and the process log then counts a flood of one kind.
// Without them the process log is the only record. It then has every request to the lease API, and the first refused write of each lease
// with each code. It still counts floods of further refusals, of requests without a valid credential,
// and of the events that the sidecar causes by itself. It never counts a [Type.Privileged] event, and has these also at the level warn.
// Of the events that it counts, it keeps ten of a kind a minute.
//
// # Rules
//
// An event never holds a credential's secret, metadata, a request's body, a lock key, a backend's command or text, or another owner's
// fields. So an event has no free text but an administrator's reason, whose secrets are masked. Everything else in it is a checked
// identifier, such as the name of a database, or a value from a closed set.
//
// # Decisions
//
//   - Operations that take a lease away are recorded before they report success, by [Log.RecordDurably]. They are refused while a sink
//     is broken ([Log.Healthy]). The lease store writes an event of its own in the step of the operation itself, which cannot be lost.
//     The events of this package are for reading.
//   - For all other operations a broken sink is an alert. Work does not stop because a disk is full, but the operator hears of it.
//   - The time of an event is the lease store's if the store has decided, and this machine's otherwise. The event says which one it is.
package audit
