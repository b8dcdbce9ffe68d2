package session

import (
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Message is one publish or one acknowledgement of a worker, on its way to the broker.
type Message struct {
	// Accepted is its commit; nil for what needs no lease.
	Accepted *fence.Accepted
	// Ack is set for an acknowledgement, which the broker does not answer.
	Ack bool
	// Repeatable is set when the worker may send the message once more under the same id.
	Repeatable bool
	// Right is what the worker's user needs for the message and is not known to have.
	Right string
	// Planned is the commit of a message in a transaction, which is accepted at the end of the
	// transaction; nil when the message needs no lease. Size is how many bytes it takes until then.
	Planned *Planned
	Size    int
	// Tag is the worker's own number for it; zero when it did not ask for confirms.
	Tag uint64

	// seq is its place among everything that was decided on the connection.
	seq uint64
	// returned is set when the broker could route the message nowhere and has sent it back.
	returned bool
	// listed is set when the message is in its channel's list. It is then settled together with that
	// list.
	listed bool
}

// Fenced reports whether a message has a commit.
func (m *Message) Fenced() bool { return m.Accepted != nil }

// EndsWithWrite reports whether the write decides about a message, since no answer comes for it.
func (m *Message) EndsWithWrite() bool { return m.Ack && !m.listed }

// Answer is what a broker can answer about one message. The documentation of package rabbit has a
// table of what each answer means.
type Answer uint8

const (
	// Taken is basic.ack.
	Taken Answer = iota
	// Unroutable is basic.return, and then basic.ack.
	Unroutable
	// Rejected is basic.nack. A queue is full or has failed. Other queues may have got the message.
	Rejected
	// Refused says that the broker has closed the channel or the connection because of the message.
	Refused
)

// Ending is a message that the broker has decided about.
type Ending struct {
	*Message
	Answer Answer
}

// Outcome returns the outcome of the message's commit, for a message whose worker gets the answer.
// A repeatable message that is in no queue is cancelled. The store forgets it then, and the worker
// may send it again under the same id. With any other outcome, the store would answer every further
// try with that outcome.
func (e Ending) Outcome() leaseclient.Outcome {
	switch {
	case e.Answer == Taken, e.Answer == Unroutable && !e.Repeatable:
		return leaseclient.OutcomeConfirmed
	case e.Repeatable:
		return leaseclient.OutcomeCancelled
	}
	return leaseclient.OutcomeRefused
}
