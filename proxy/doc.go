// Package proxy is the running sidecar: its listeners, the two unix sockets that workers talk to, health, metrics, the status page,
// and the order of starting and ending. Package leases keeps the leases, fixedtarget the one that the configuration names, and
// handover replaces a worker. Package roster reports to other sidecars, and package why explains a target.
//
// This package and those below it may change with any version: other programs must not
// import them.
//
// # What it owns
//
// The control socket (HTTP with JSON) and the event socket (one JSON object a line); the admin listener; the shutdown in named phases.
//
// # What it must never do
//
// It never decides whether a write may pass. It hands the adapters the lease that
// a write presents, lost or not, and the store says whether it counts. It never
// waits for a reader of events, never shows another owner's identity, a lock key
// or a raw error, and never starts anything that it does not wait for. At the very
// end that wait is short: a call to a store that does not answer ends by a deadline
// of its own, which may be later than the end is to come.
//
// # Decisions
//
//   - A lost lease stays in the table until another lease of its identity takes its
//     place, or until it is the oldest of too many. Its writes go to the store, which
//     refuses them. The sidecar's own belief neither refuses a write nor lets one pass.
//   - The sidecar runs while a backend is out of reach. It is not ready then, says
//     so, answers every write with the reason, and goes on by itself.
//   - A worker learns of a loss before the sidecar does anything about it.
//   - A worker learns of a lease when what earlier leases had accepted is finished. The
//     fence keeps the order of writes without that; but a worker that reads before such a
//     write has arrived, and then writes over whatever revision is there, would lose it.
//   - The control socket trusts the local user: file mode and peer credentials
//     decide who may connect. It offers nothing that needs more than that.
package proxy
