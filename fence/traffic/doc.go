// Package traffic suggests a policy from the jobs and writes that a sidecar sees in observe mode.
//
// This package may change with any version: other programs must not import it.
//
// A [Recorder] keeps samples in memory. A sample has the names of members and a keyed hash of each value, never a value. The
// key ends with the process. A link says that a member of a write has the same value as a member of a job.
//
// [Recorder.Suggest] first chooses the members that name the target of each queue's jobs: those with links, with many
// values, and with a fitting name. Then each database and each routing key gets the first of these rules under which all of its
// samples pass:
//
//	the writes                                       rule
//	name the target of a job in hand                 identity
//	come from a worker of one job at a time          lease: in_hand
//	name a target, but not always one in hand        identity, acquire: on_write
//	are other documents                              the document's id, acquire: on_write
//	are other messages                               fence: off
//
// Samples show the days on which jobs succeed. So a suggestion refuses nothing for being unknown: other destinations pass,
// and so do messages and new documents that name no target. A job's copy and its reply are left to the rule of its queue.
package traffic
