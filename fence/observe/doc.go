// Package observe predicts the fence's decisions while all writes pass, for a deployment on its way to being fenced.
//
// This package may change with any version: other programs must not import it.
//
// The adapters check a write with the same code in both modes. In observe mode an [Observer] is their table of leases and
// their pool. It has the leases that the sidecar really holds, and a simulated lease for each job that a worker has in hand.
// A simulated lease has an identity and no id. Nothing is acquired, held back or stamped, and nothing waits for the lease
// store.
//
// The observer also remembers which lock would have stamped each document, and passes all traffic to package traffic.
// Jobs without a lease and the advice for refused writes go to the table of package jobs, as in an enforcing sidecar.
//
// # Limits
//
//   - The observer remembers the locks of 100,000 documents, and tracks 50,000 unacknowledged jobs for each channel.
//   - Under "origin: ordered", the observer remembers 100,000 origins. It foretells superseded only for the writes that it has seen
//     itself, while their target has one job in hand. The copy of a job gets its header with the origin in this mode, too.
//   - The observer remembers the targets of up to 100,000 lost runs, and gives no advice for their writes until a
//     supervisor announces a new worker.
//   - Each document is still read before it is written, and an acknowledgement still waits for earlier messages.
//   - Workers cannot write the sidecar's own databases in this mode either.
//
// Package traffic has the bounds of the samples for a suggested policy. These limits apply, too:
//
//   - A batch shows only when one request or one acknowledgement covers several jobs.
//   - If a worker serves its own requests, or does the replies as jobs, these queues can get another workflow_name or no
//     leases. Their writes are then not fenced, and the report says so.
package observe
