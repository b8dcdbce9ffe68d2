// Package observe implements observe mode, in which the sidecar lets all writes through and only
// predicts what fencing would have decided. Users run it before they enable fencing in a
// deployment.
//
// This package may change with any version: other programs must not import it.
//
// The CouchDB and RabbitMQ proxies check a write with the same code in both modes. In observe mode,
// an [Observer] takes the place of their lease table and lease pool. It contains the leases that
// the sidecar really holds, plus a simulated lease for each job that is delivered and
// unacknowledged. A simulated lease has an identity but no lease ID. Nothing is acquired, held back
// or stamped, and nothing waits for the lease store.
//
// The observer also remembers which lock would have stamped each document, and passes all traffic
// to package traffic for sampling. As in an enforcing sidecar, it reports jobs without a lease to
// the table in package jobs, which also gives the advice for refused writes.
//
// # Limits
//
//   - The observer remembers the locks of up to 100,000 documents, and tracks up to 50,000
//     unacknowledged jobs per channel.
//   - Under "origin: ordered", the observer remembers up to 100,000 origins. It predicts a
//     "superseded" refusal only from writes that it has seen itself, and only while the key has
//     exactly one unacknowledged job. A retry message gets the origin header in observe mode too.
//   - The observer remembers the keys of up to 100,000 stale attempts (jobs that were requeued but
//     may still be running). It gives no advice for writes to those keys until a supervisor
//     announces a new worker.
//   - Each document is still read before it is written, and an acknowledgement still waits for
//     earlier messages.
//   - Workers still can't write to the sidecar's own databases.
//
// Package traffic documents the limits on the samples from which a policy is suggested. Suggestions
// have two more limits:
//
//   - Batch processing is detected only if a single request or acknowledgement covers several jobs.
//   - If a worker serves its own requests, or processes the replies as jobs, the suggested policy
//     may give those queues a different workflow_name or no leases. Their writes are then not
//     fenced, and the report says so.
package observe
