package session

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Life says how far a channel is on its way from the worker's channel.open to its end, in both
// directions.
type Life uint8

const (
	// Open is a channel on which everything passes.
	Open Life = iota
	// WorkerCloses says that the worker has closed it and waits for an answer. Its close waits behind
	// what was sent before.
	WorkerCloses
	// CloseSent says that the broker has got the worker's close. The broker's answer is to come.
	CloseSent
	// BrokerCloses says that the broker has closed it and waits for the worker's answer.
	BrokerCloses
	// BothClose says that both have closed it, and each waits for the other's answer.
	BothClose
	// BrokerLast says that the worker has answered the broker's close, and the broker's answer to the
	// worker's close is to come. The broker gets the worker's answer only after that: it might forget
	// its own answer otherwise.
	BrokerLast
	// Refusing says that the sidecar has closed it towards the worker. The close for the broker waits
	// behind what was sent before.
	Refusing
	// RefusalSent says that the broker has got the sidecar's close. The broker's answer is to come.
	RefusalSent
	// RefusalCrossed says that the broker has closed it, too, and its answer to the sidecar's close is
	// to come. The broker gets the sidecar's answer after that.
	RefusalCrossed
	// Gone says that the sidecar has closed it, and the broker is done with it. Nothing of the channel
	// may be sent any more.
	Gone
	// Closed says that neither side uses it.
	Closed
)

// Channel is what the sidecar knows of a worker's channel.
type Channel struct {
	// The owner sets these two. Number tells the channel from all others of the sidecar. Culprit is set when a
	// refusal that no retry overcomes has closed the channel. It is the refused message's target, where that is known.
	Number  uint64
	Culprit *leaseclient.Identity

	id   uint16
	life Life
	// confirm and tag are the worker's own mode and numbering.
	confirm bool
	tag     uint64
	// transacted is set when the worker has selected transactions.
	transacted bool
	// fenced is set when a message that needs a lease was published on it.
	fenced bool

	// upConfirm is set when the channel is in confirm mode at the broker. list has the broker's
	// numbering.
	upConfirm bool
	list      list
	// unlisted is set when a message was sent that is not in the list, since the broker does not
	// answer for it.
	unlisted bool
	// repeatable is set when a message was sent that its worker may send again under the same id.
	repeatable bool
	// returning is set while the header of a returned message is still to come.
	returning bool
	// commits has, for every tx.commit that the broker has not answered, the number of its last
	// message.
	commits []uint64
	// open is the transaction that the worker has not committed.
	open Transaction

	// consumers know from which queue a delivery comes. started counts the consumers that the worker
	// has started and not cancelled.
	consumers consumers
	started   int
	// fencesAcks is set when the acknowledgements of some queue of this channel need a lease.
	fencesAcks bool
	// renumbered is set from the first held delivery on. The worker's delivery tags may then differ
	// from the broker's. due is set while the channel is in the session's list for ToBroker.
	renumbered, due bool
	// coming is a delivery that passes, and whose content header is still to come.
	coming *Arrival
	// held are the deliveries that the worker has not got yet, and unacked those that it has got.
	held    held
	unacked unacked

	// dismissed is set when the worker closes its connection.
	dismissed bool
	// deaf is set when the broker has closed the channel: no message arrives on it any more.
	// rolledBack is set when the broker has dropped the messages of a transaction together with the
	// channel.
	deaf, rolledBack bool
}

// ID returns the number of a channel.
func (ch *Channel) ID() uint16 { return ch.id }

// Ended reports whether worker, broker or sidecar has closed a channel. No new command passes then.
func (ch *Channel) Ended() bool { return ch.life != Open || ch.dismissed }

// Refused reports whether the sidecar has closed a channel. The worker gets no more frames of it.
func (ch *Channel) Refused() bool {
	switch ch.life {
	case Refusing, RefusalSent, RefusalCrossed, Gone:
		return true
	default:
		return false
	}
}

// free reports whether the number of a channel may be used again.
func (ch *Channel) free() bool { return ch.life == Gone || ch.life == Closed }

// Transacted reports whether the worker has selected transactions.
func (ch *Channel) Transacted() bool { return ch.transacted }

// Reopening says what the sidecar does with a channel.open.
type Reopening uint8

const (
	// Opens says that the number is free.
	Opens Reopening = iota
	// Waits says that the broker still has an earlier channel with the number. The sidecar waits,
	// since a client need not.
	Waits
	// Violates says that the channel is open.
	Violates
)

// Reopen decides about a channel.open.
func (s *Session) Reopen(id uint16) Reopening {
	switch ch := s.channels[id]; {
	case ch == nil, ch.free():
		return Opens
	case ch.life == Open, ch.life == BrokerCloses:
		return Violates
	case s.left:
		return Opens
	}
	return Waits
}

// SelectConfirms takes the worker's confirm.select.
func (ch *Channel) SelectConfirms() { ch.confirm = true }

// Open starts a channel.
func (s *Session) Open(id uint16) *Channel {
	if before := s.channels[id]; before != nil {
		s.dropTransaction(before)
	}
	ch := &Channel{id: id}
	s.channels[id] = ch
	return ch
}

// WorkerCloses takes the worker's channel.close, and reports whether the broker gets it. When the
// channel was closed before, the sidecar answers instead.
func (s *Session) WorkerCloses(id uint16) bool {
	ch := s.channels[id]
	if ch == nil {
		return true
	}
	s.dropTransaction(ch)
	for _, d := range ch.unacked.spans {
		if d.Job != nil && d.from != nil && d.from.resigned {
			d.Job.Resign()
		}
	}
	s.recovers(ch)
	if ch.life != Open {
		return false
	}
	ch.life = WorkerCloses
	return true
}

// WorkerAnswers takes the worker's channel.close-ok, and reports whether the broker gets it at
// once.
func (s *Session) WorkerAnswers(id uint16) bool {
	ch := s.channels[id]
	switch {
	case ch == nil:
	case ch.life == BrokerCloses:
		s.dropTransaction(ch)
		s.drop(ch)
		return true
	case ch.life == BothClose:
		ch.life = BrokerLast
	}
	return false
}

// Refuse closes a channel towards the worker, and reports whether it was open.
func (s *Session) Refuse(ch *Channel) bool {
	if ch.life != Open {
		return false
	}
	ch.life = Refusing
	s.dropTransaction(ch)
	s.recovers(ch)
	return true
}

// drop forgets a channel that neither side uses.
func (s *Session) drop(ch *Channel) {
	ch.life = Closed
	delete(s.channels, ch.id)
}

// closed takes the broker's channel.close, and returns the frames for the worker and for the
// broker.
func (ch *Channel) closed(f wire.Frame) (toWorker, toBroker []byte) {
	ch.deaf = true
	answer := wire.AppendMethod(nil, ch.id, wire.ChannelCloseOK, nil)
	switch ch.life {
	case Open:
		ch.life = BrokerCloses
		return f, nil
	case WorkerCloses:
		// The broker does not get the worker's close any more.
		ch.life = BrokerCloses
		return append(slices.Clone(f), answer...), nil
	case CloseSent:
		ch.life = BothClose
		return f, nil
	case Refusing:
		ch.life = Gone
		return nil, answer
	case RefusalSent:
		ch.life = RefusalCrossed
	default:
	}
	return nil, nil
}

// answered takes the broker's channel.close-ok.
func (s *Session) answered(ch *Channel) (d Decision) {
	answer := wire.AppendMethod(nil, ch.id, wire.ChannelCloseOK, nil)
	switch ch.life {
	case CloseSent:
		s.drop(ch)
		d.Pass = true
	case BothClose:
		ch.life, d.Pass = BrokerCloses, true
	case BrokerLast:
		s.drop(ch)
		d.Pass, d.ToBroker = true, answer
	case RefusalSent:
		ch.life = Gone
	case RefusalCrossed:
		ch.life, d.ToBroker = Gone, answer
	default:
	}
	return d
}
