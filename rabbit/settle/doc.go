// Package settle publishes accepted messages that another sidecar, or a broken connection, has left
// behind. It owns the format of messages in the commit log, and the bytes of their stamps. It knows no
// worker's connection. Package rabbit has the states of a message, and what the broker's answers mean.
//
// This package may change with any version: other programs must not import it.
//
// # Why the messages of an earlier holder come first
//
// When a connection is cut, the broker's kernel may already have bytes of it, and the broker still
// reads them. So each connection declares an exclusive queue, the presence queue, whose name stands
// in the log with each message. RabbitMQ deletes the queue when it has read the connection to its
// end. Until then nobody settles the message, and the next holder of the lease cannot begin.
//
// The wait is bounded: it ends when RabbitMQ has taken messages for three heartbeats (drain.go). The
// presence queue only shortens it. So one rule covers a queue that was refused, a queue of a dead
// node, and a queue whose sidecar lives and cannot end its commits. The connection of an earlier
// settler has an exclusive queue, too, and falls under the same wait.
//
// A sidecar that has lost the lease store cannot end its commits in the log, and the worker's
// connection may live for days. So the sidecar deletes the presence queue itself, as soon as the
// broker has answered for every message of the connection.
//
// A repeatable message has the same log entry each time that its worker sends it, on any
// connection. So the entry cannot name a presence queue. Another entry in front of it does: an
// acknowledgement of zero messages. Earlier versions end the acknowledgements of other sidecars
// without doing anything, so they can settle such a log, too. That entry also names the unproved
// rights of its messages. A settler remembers them; they are lost only where a claim ends between the
// entry and its message, and another sidecar gets the next claim.
package settle
