// Package traffic samples the jobs and writes that a sidecar sees in observe mode, so that a policy
// can be suggested from them. [Message.ValuesFunc] is also used to give advice about jobs that have
// no key.
//
// This package may change with any version: other programs must not import it.
//
// A [Recorder] holds the samples in memory. A sample contains field names, the job's type name (see
// kinds.go), and a seeded hash of each value. The seed is never saved, so it is lost when the
// process exits. [Samples.Save] serializes the samples for [Load], so that the user can still
// choose a job's key after the sidecar has exited. On exit, the sidecar writes
// observed-traffic.json and suggested-policy.yaml to its socket directory.
//
// # Terms
//
//   - A source is the path by which a policy reads a value, such as "body.url" or "header.task".
//   - A link records that a field of a write has the same value as a field of a job.
//   - The shape of a job or write is a hash of its set of sources.
//   - An epoch is the interval between one job finishing and the next job finishing. It is
//     unrelated to the epochs of fencing tokens.
//
// # Limits
//
//   - Field names are stored as plain text, even if they are data, as in a map keyed by address.
//   - A late write that arrives while the next job with the same key is running can be detected
//     only by counting writes (see surplus.go), and only among jobs of the same type and queue.
//   - Two values are linked only if they are equal. The only exception is a document ID, which is
//     also split at ":", "/", "_" and "-".
//   - An RPC call is detected only if its request sets reply_to and its reply passes through this
//     sidecar. The recorder tracks up to 256 calls at a time. A request that an API sends for the
//     key of a finished job looks like a call made by that job.
//   - The recorder samples up to 200 queues, and up to 200 databases or routing keys. From each
//     body it reads up to 128 values, 6 levels of nesting, and the first 8 elements of each array.
//     All samples together are limited to about 12 MiB (see memory.go).
package traffic
