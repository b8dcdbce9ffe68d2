// Package traffic samples the jobs and writes that a sidecar sees in observe mode. [Message.ValuesFunc] also serves the
// advice for a job without a key.
//
// This package may change with any version: other programs must not import it.
//
// A [Recorder] keeps samples in memory. A sample has the names of fields, the name of a job's kind (kinds.go), and a keyed hash
// of each value. The key ends with the process. A link says that a field of a write has the same value as a field of a job.
// [Samples.Save] keeps the samples for [Load], so that the user can name a key after the process has exited. An exiting sidecar
// leaves observed-traffic.json and suggested-policy.yaml in its socket directory.
//
// # Limits
//
//   - The names of fields are kept as text, also where they are data, as in a map by address.
//   - A late write that the next job of its target hides is noticed only by the number of writes (surplus.go), and only among
//     jobs of one kind and queue.
//   - Values must be equal to form a link. Only a document's id is also cut, at ":", "/", "_" and "-".
//   - A call is noticed only if its request has reply_to, and its reply comes through this sidecar. The recorder follows 256
//     calls at once. An API's request for the target of a finished job looks like a call of that job.
//   - The recorder samples 200 queues and 200 databases or routing keys. Of each body it keeps 128 values, 6 levels
//     and the first 8 elements of an array. memory.go bounds all samples to about 12 MiB.
package traffic
