// Package settle publishes accepted messages that another sidecar, or a broken connection, has left
// behind. It owns the format of messages in the commit log, and the bytes of their stamps. It knows
// no worker's connection. Package rabbit has the states of a message, and the meaning of the broker's
// confirms and returns.
//
// This package may change with any version: other programs must not import it.
//
// # Why the messages of an earlier holder come first
//
// When a connection is cut, the broker's kernel may already have bytes of it, and the broker still
// reads them. So each connection declares an exclusive queue, the presence queue, whose name is
// logged with each message. RabbitMQ deletes the queue when it has read the connection to its end.
// Until then nobody settles the message, and the next holder of the lease cannot write.
//
// The wait is bounded: it ends when RabbitMQ has been accepting messages for three heartbeats
// (drain.go). The presence queue only shortens it. This bound covers a queue that was refused, a
// queue on a dead node, and a queue whose sidecar is alive but cannot end its commits. An earlier
// settler's connection also has an exclusive queue, and the same wait applies to it.
//
// A sidecar that has lost the lease store cannot end its commits in the log, and the worker's
// connection may live for days. So the sidecar deletes the presence queue itself, as soon as the
// broker has confirmed or rejected every message of the connection.
//
// A repeatable message has the same log entry each time that its worker sends it, on any connection,
// so the entry cannot name a presence queue. A presence entry in front of it does. That entry is
// encoded as an acknowledgement of zero messages, because earlier versions end other sidecars'
// acknowledgements without doing anything, and so can settle such a log. The entry also lists the
// unverified permissions of its messages, which the settler remembers. They are lost only if a claim
// expires between the entry and its message, and another sidecar gets the next claim.
//
// # Late duplicates
//
// The original of a settled message can arrive after the next holder's first message in these cases:
//
//   - The broker holds the message for longer than the wait, or the link between two nodes stalls with the message in
//     it.
//   - A node is frozen while the others work, and then continues.
//   - A settler has failed while the broker still holds its copy, and the message's own sidecar then ends the commit.
//     If that sidecar has withdrawn the message, the late copy is the only one.
//   - A policy with expires has deleted the presence queue of a user that may not read it.
//   - The lease store has forgotten the confirm, and another sidecar settles the message.
//
// A consumer can drop the duplicate by its x-fence-commit-id. A single consumer can instead remember the highest
// x-fence-fencing-token for each x-fence-lock-key, and drop lower ones. That also drops requeued messages, and those from
// quarantine.
//
// # Quarantine
//
//   - A message goes to quarantine after three nacks, because every try leaves a copy in the exchange's other queues.
//     On the worker's own connection a nack ends the message, as it does without a sidecar. A worker without confirms
//     is not told, so the sidecar logs and counts it.
//   - A user's first message to an exchange goes to quarantine if the connection broke before the confirm, because the
//     user's permission is unknown. That cannot happen where the sidecar logs in for its workers.
//   - Permissions are known by exchange, not by topic. A message whose unverified permission is lost is published with
//     the permissions of the sidecar's user.
//   - The messages of a transaction are settled one by one. If one goes to quarantine, the others arrive without it.
package settle
