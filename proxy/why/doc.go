// Package why says why a target is stuck, and who has written a document. It joins the lease store's records of a lock
// with the reports of package roster. The same code answers on a sidecar's control socket and in a command without a sidecar.
//
// # What it must never do
//
// It never acquires or ends a lease, and never shows the content of a job or a write. It shows no lock outside the asker's
// scope. Of another owner it shows tokens, times and counts, and no name, host, queue, lease id, reason or destination.
// It never takes a missing report for a missing sidecar: an answer names what could not be known.
package why
