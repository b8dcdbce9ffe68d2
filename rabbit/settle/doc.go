// Package settle publishes messages that the lease store accepted but that were left unconfirmed by
// another sidecar or by a broken connection. It also defines how messages are encoded in the commit
// log and how their stamps are encoded. It has no access to workers' connections. Package rabbit
// documents the states of a message and the meaning of the broker's confirms and returns.
//
// [Republisher] uses the same kind of connection to move waiting jobs to the back of their queue.
//
// This package may change in any version, so other programs must not import it.
//
// # Why a previous holder's messages arrive first
//
// When a connection is cut, some of its data may already be in the broker's socket buffer, and the
// broker will still process that data. Each connection therefore declares an exclusive queue,
// called its presence queue, and the queue's name is stored in the commit log with each message.
// RabbitMQ deletes the queue once it has read everything from the connection. Until then nobody
// settles the message, and the next lease holder can't write.
//
// The wait is limited. It ends once RabbitMQ has been accepting messages for three heartbeat
// intervals (see drain.go), so the presence queue only shortens it. The limit applies if RabbitMQ
// refused to declare the queue, if the queue is on a dead node, or if the queue's sidecar is alive
// but can't end its commits. A settler's connection also declares an exclusive queue, and later
// settlers wait for that queue in the same way.
//
// A sidecar that can't reach the lease store can't end its commits, and the worker's connection may
// stay open for days. In that case the sidecar deletes the presence queue itself, as soon as the
// broker has confirmed or nacked every message on the connection.
//
// A repeatable message (one that the worker may publish again under the same commit ID) must have
// an identical log entry on every connection, so its entry can't contain the name of a presence
// queue. That name is stored in a separate presence entry ahead of the message. The presence entry
// is encoded as an acknowledgement of zero messages. Earlier versions of the sidecar end other
// sidecars' acknowledgements without taking any action, so they can still settle such a log.
//
// A presence entry also lists the unverified permissions of its messages, which the settler
// remembers. That information is lost only if a claim expires between the presence entry and its
// message, and a different sidecar gets the next claim.
//
// # Late duplicates
//
// In these cases, another copy of a settled message can arrive after the next lease holder's first
// message:
//
//   - The broker delays the message for longer than settlement waits, or the link between two nodes
//     stalls while the message is in transit.
//   - One node is frozen while the other nodes continue to work, and then resumes.
//   - A settler fails while the broker is still processing the settler's copy, and the original
//     sidecar then ends the commit. If that sidecar withdrew the message, the late copy is the only
//     copy.
//   - A RabbitMQ policy with "expires" has deleted the presence queue of a user who lacks read
//     permission on that queue.
//   - The lease store has lost the record of the confirm, and another sidecar settles the message.
//
// Consumers can deduplicate on x-fence-commit-id. If there is only one consumer, it can instead
// track the highest x-fence-fencing-token for each x-fence-lock-key and drop messages with lower
// tokens. That approach also drops requeued messages and messages that are retried from quarantine.
//
// # Quarantine
//
//   - Settlement quarantines a message after three nacks, because every attempt leaves a copy in
//     the exchange's other queues. On the worker's own connection a nack is final, as it is without
//     a sidecar. A worker that doesn't use publisher confirms isn't notified, so the sidecar logs
//     and counts the nack.
//   - A user's first message to an exchange is quarantined if the connection broke before the
//     confirm, because it is unknown whether the user may publish there. This can't happen if the
//     sidecar logs in on behalf of its workers.
//   - Permissions are tracked per exchange, not per topic. If the record of a message's unverified
//     permission is lost, the message is published with the permissions of the sidecar's user.
//   - The messages of a transaction are settled individually. If one message is quarantined, the
//     others are still delivered.
package settle
