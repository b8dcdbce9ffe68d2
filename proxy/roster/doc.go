// Package roster lets the sidecars of a namespace know of each other.
//
// Each sidecar keeps one report in the lease store: where it runs, which jobs it has, and what it waits for. The sidecar
// writes the report within a second after a change, and every ten seconds otherwise. So a job costs no call of its own.
// The activity expires after 30 seconds. The description stays, so that an old lease or stamp still leads to a host.
//
// Sidecars of earlier versions write no report. They subscribe to the store's notices, as every sidecar does, and are counted by that.
//
// # What it must never do
//
// No lease, write or job waits for a report or depends on one. A report holds no content of a job or a write.
package roster
