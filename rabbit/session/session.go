package session

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Rules has the policy lookups, the clock and the settings of a session. The functions must not block, and must not call the
// session.
type Rules struct {
	// Refused returns a predicate for the messages that have caused the broker's channel.close. It returns nil if the close
	// identifies no message.
	Refused func(wire.Close) func(*Message) bool
	// Allowed reports whether the worker's RabbitMQ user is known to have a permission.
	Allowed func(permission string) bool

	// FencesAcks reports whether the acknowledgements of a queue need a lease, and FencesAnyAcks
	// whether those of any queue do. OnDelivery reports whether the leases of a queue's messages are
	// acquired on delivery.
	FencesAcks, OnDelivery func(queue string) bool
	FencesAnyAcks          func() bool
	// ResolveAck returns the lease that the acknowledgement of a delivery needs.
	ResolveAck func(policy.Delivery) (policy.Decision, error)
	// AddJob records the job of a held delivery.
	AddJob func(*Channel, *Arrival) fence.Job
	// AddUnleased is [fence.Jobs.AddUnleased].
	AddUnleased func(*Arrival) (end func(finished bool))
	// NameLease adds the id of a job's lease to the job's content header.
	NameLease func(wire.Frame, leaseclient.Ref) wire.Frame
	// Now returns the time. Wait is how long a blocked delivery is held before it is requeued, if it is requeued at all.
	Now  func() time.Time
	Wait time.Duration
	// CutToSize splits a frame of the broker to fit the worker's maximum frame size.
	CutToSize func(wire.Frame) []wire.Frame
	// Prefetch is the prefetch of a consumer whose messages get their leases on delivery, when its
	// worker sets none.
	Prefetch uint16
	// Returns is the delivery count from which on_conflict: requeue stops requeueing a message.
	Returns int
	// Memory, if set, bounds the memory for the jobs of all connections together.
	Memory Memory
	// Observe is set when nothing is refused and everything passes unchanged.
	Observe bool
	// Plain, if set, is called with the first frame of each delivery from a queue whose messages get no leases.
	Plain func(ch *Channel, queue string, autoAck bool)
	// Observed is called in observe mode with the first frame of each delivery.
	Observed func(ch *Channel, v wire.Delivery, from traffic.Consumer)
}

// Session is one worker's connection, together with its connection to the broker. It is not safe
// for concurrent use: the connection's loop calls one method at a time.
type Session struct {
	rules    Rules
	channels map[uint16]*Channel
	// seq numbers messages, in the order in which they were decided.
	seq uint64
	// waiting has the fenced messages in the outbound queue for the broker, the oldest first.
	waiting []*Message
	// unconfirmed counts the fenced messages in the unconfirmed lists of all channels.
	unconfirmed int
	// givenUp has the messages that need settlement: they will not be sent, or may not have arrived.
	givenUp []*Message
	// txBytes is the size of all open transactions. dropped are publishes of transactions that were
	// not committed.
	txBytes int
	dropped []*Message
	// heldBytes is the size of all held deliveries, and keptBytes that of the messages that are kept for a rerun.
	heldBytes, keptBytes int
	// spilledBytes is the part of heldBytes that is not in memory.
	spilledBytes int
	// due has the channels that the next ToBroker checks.
	due []*Channel
	// lost is set when the connection to the broker is gone. End then returns all messages together, because earlier
	// messages of other channels may still be unconfirmed.
	lost bool
	// left is set when the broker has sent connection.close. The broker discards all later messages.
	left bool
	// exclusive is set once the worker has declared an exclusive queue.
	exclusive bool
}

// New returns the session of a connection that is open.
func New(r Rules) *Session { return &Session{rules: r, channels: make(map[uint16]*Channel)} }

// Decision has the caller's actions for one frame of the broker.
type Decision struct {
	// Ended has the messages for which the frame gives the broker's result.
	Ended []Ending
	// ToWorker and ToBroker are frames that the sidecar itself sends.
	ToWorker, ToBroker []byte
	// Pass is set when the worker gets the frame itself.
	Pass bool
	// Held is set if the frame is withheld from the worker: it is part of a held delivery, or the reply to a request of the
	// sidecar. Arrived is set if the frame completes a delivery.
	Held, Arrived bool
}

// Step says how sending a frame to the broker changes the channel's state.
type Step uint8

const (
	// Passes is the step of a frame that does not change the channel's state.
	Passes Step = iota
	// SelectsConfirms is the worker's confirm.select.
	SelectsConfirms
	// Commits is the worker's tx.commit.
	Commits
	// ClosesChannel is channel.close, the worker's or the sidecar's own.
	ClosesChannel
)

// Outbound is a message or a command in the queue to the broker. It points to its Channel, because a new channel may have
// the same channel number by the time the Outbound is sent.
type Outbound struct {
	Channel *Channel
	Message *Message
	Step    Step
	// Due is set for a tx.commit, to one message of the transaction. The gate accepted all of them together, and their
	// deadline applies to the tx.commit.
	Due *Message
}

// Placed says which frames the caller writes for an Outbound.
type Placed struct {
	// Send is set if the frames are to be written. SelectFirst is set if confirm.select must be written before them.
	Send, SelectFirst bool
	// Held is the message whose deadline is checked directly before the write.
	Held *Message
	// Refused is set for a message of a transaction that the broker has rolled back.
	Refused bool
}

// Place decides whether the Outbound at the head of the queue is sent. It adds a publish to the channel's unconfirmed list,
// before the broker can confirm it.
func (s *Session) Place(o Outbound) Placed {
	ch, m := o.Channel, o.Message
	if m != nil && m.Fenced() {
		s.waiting = s.waiting[1:]
	}
	if ch == nil {
		return Placed{Send: true}
	}
	if m != nil && ch.rolledBack {
		return Placed{Refused: true}
	}
	if m != nil && (s.lost || s.left || ch.closedByBroker) {
		// The broker would not take the message. Settlement finishes its commit.
		s.givenUp = append(s.givenUp, m)
		return Placed{}
	}
	if ch.life == Gone || o.Step == ClosesChannel && ch.closedByBroker {
		return Placed{}
	}
	switch o.Step {
	case SelectsConfirms:
		ch.upConfirm = true
	case Commits:
		ch.commits = append(ch.commits, ch.list.last())
	case ClosesChannel:
		if ch.life == Refusing {
			ch.life = RefusalSent
		} else {
			ch.life = CloseSent
		}
	case Passes:
	}
	if m == nil {
		if o.Due != nil && !o.Due.listed {
			// The transaction's messages were never sent, because the channel or the connection had ended. No deadline applies.
			return Placed{Send: true}
		}
		return Placed{Send: true, Held: o.Due}
	}
	p := Placed{Send: true, Held: m}
	if m.Ack && !ch.transacted {
		// The broker does not confirm an acknowledgement, so it is done once it is written.
		return p
	}
	if m.needsConfirm() && !ch.upConfirm && !ch.transacted {
		ch.upConfirm, p.SelectFirst = true, true
	}
	if !ch.upConfirm && !ch.transacted {
		ch.unlisted = true
		return p
	}
	ch.list.add(m)
	ch.repeatable = ch.repeatable || m.Repeatable
	if m.Fenced() {
		s.unconfirmed++
	}
	return p
}

// Drained reports whether the broker has confirmed every fenced message that was sent on a channel. A nil channel means all
// channels.
func (s *Session) Drained(ch *Channel) bool {
	if ch == nil {
		return s.unconfirmed == 0
	}
	return ch.list.first() == nil
}

// Idle reports whether no fenced message is queued, unconfirmed, or about to be settled.
func (s *Session) Idle() bool {
	return len(s.waiting) == 0 && len(s.givenUp) == 0 && s.unconfirmed == 0
}

// Unconfirmed counts the fenced messages that were sent and that the broker has not confirmed.
func (s *Session) Unconfirmed() int { return s.unconfirmed }

// EachUnconfirmed calls f for each message that is queued as a fenced one, or that the broker has yet to confirm.
func (s *Session) EachUnconfirmed(f func(*Message)) {
	for _, m := range s.waiting {
		f(m)
	}
	for _, ch := range s.channels {
		for _, m := range ch.list.messages {
			if m != nil {
				f(m)
			}
		}
	}
}

// Oldest calls f for the oldest queued fenced message, and for the oldest unconfirmed one of each channel. It reports
// whether f returned true for any of them. All other messages were accepted later than these.
func (s *Session) Oldest(f func(*Message) bool) bool {
	if len(s.waiting) > 0 && f(s.waiting[0]) {
		return true
	}
	for _, ch := range s.channels {
		if m := ch.list.first(); m != nil && f(m) {
			return true
		}
	}
	return false
}

// Channel returns the channel with a number, or nil if the number is not in use.
func (s *Session) Channel(id uint16) *Channel { return s.channels[id] }

// Renumbered returns the channels that have ever held a delivery, in the order of their numbers.
func (s *Session) Renumbered() (all []*Channel) {
	for _, ch := range s.channels {
		if ch.renumbered {
			all = append(all, ch)
		}
	}
	slices.SortFunc(all, func(a, b *Channel) int { return cmp.Compare(a.id, b.id) })
	return all
}

// FromBroker handles a frame that the broker sends on one of the worker's channels.
func (s *Session) FromBroker(f wire.Frame) (d Decision, err error) {
	ch := s.channels[f.Channel()]
	switch f.Method() {
	case wire.BasicAck, wire.BasicNack:
		if ch != nil {
			d, err = s.onConfirm(ch, f)
		}
	case wire.TxCommitOK:
		d.Pass = true
		if ch != nil {
			d = s.onCommitOK(ch)
		}
	case wire.ChannelClose:
		d.Pass = true
		if ch != nil {
			d = s.onClose(ch, f)
		}
	case wire.ChannelCloseOK:
		d.Pass = true
		if ch != nil {
			s.giveUp(s.takeAll(ch))
			d = s.onCloseOK(ch)
		}
	default:
		d.Pass = true
		if ch != nil {
			d = s.onDeliveryFrame(ch, f)
		}
	}
	return d, err
}

// onClose handles the broker's channel.close. Messages that the broker has refused end as Refused, and the close tells the
// worker so. The other unconfirmed messages may or may not have arrived, and go to settlement. If the broker has not read
// the tx.commit of a transaction, all messages of that transaction are refused.
func (s *Session) onClose(ch *Channel, f wire.Frame) Decision {
	cl, err := wire.ParseClose(f.Payload())
	var d Decision
	d.ToWorker, d.ToBroker = ch.applyBrokerClose(f)
	s.dropDeliveries(ch)
	all, over := s.takeAll(ch), []*Message(nil)
	switch {
	case err != nil || cl.Method != wire.BasicPublish:
	case ch.transacted && len(ch.commits) <= 1:
		// The broker has closed the channel before the only commit, so nothing is committed.
		// Messages that are still in the queue belong to the same transaction.
		ch.rolledBack = true
		over, all = all, nil
	default:
		over, all = s.splitRefused(cl, all, !ch.unlisted)
	}
	for _, m := range over {
		d.Ended = append(d.Ended, Ending{m, Refused})
	}
	// An unconfirmed message is published again later, as the sidecar's user. So it is refused instead, unless the worker's
	// own user is known to have the permission. The close of the channel tells the worker so.
	all = slices.DeleteFunc(all, func(m *Message) bool {
		unknown := m.Permission != "" && !s.rules.Allowed(m.Permission)
		if unknown {
			d.Ended = append(d.Ended, Ending{m, Refused})
		}
		return unknown
	})
	s.giveUp(all)
	return d
}

// splitRefused finds the messages that the broker has refused, after it has closed a channel because of a publish. all has
// the unconfirmed messages. sole says that no other message can have caused the close.
func (s *Session) splitRefused(cl wire.Close, all []*Message, sole bool) (refused, rest []*Message) {
	if is := s.rules.Refused(cl); is != nil {
		for _, m := range all {
			if m.Fenced() && !m.Ack && is(m) {
				refused = append(refused, m)
			} else {
				rest = append(rest, m)
			}
		}
	}
	switch {
	case len(refused) > 0:
		return refused, rest
	case sole && len(all) == 1:
		return all, nil
	}
	return nil, all
}

// takeAll empties a channel's unconfirmed list, and returns its messages.
func (s *Session) takeAll(ch *Channel) []*Message { return s.take(ch, 0, math.MaxUint64) }

// giveUp records messages for settlement, because the broker will not confirm them.
func (s *Session) giveUp(all []*Message) { s.givenUp = append(s.givenUp, all...) }

// Unsent handles messages whose write to the socket has failed or was not tried. The acknowledgements outside transactions
// go to settlement. All other messages are in unconfirmed lists, and are settled with those.
func (s *Session) Unsent(held []*Message) {
	for _, m := range held {
		if m.EndsWithWrite() {
			s.givenUp = append(s.givenUp, m)
		}
	}
}

// BrokerLeaves handles the broker's connection.close. The broker confirms nothing after that.
func (s *Session) BrokerLeaves() {
	s.left = true
	for _, ch := range s.channels {
		s.giveUp(s.takeAll(ch))
		ch.closedByBroker = true
		if ch.life == Open {
			ch.life = BrokerCloses
		}
		s.dropDeliveries(ch)
	}
}

// Dismiss ends every channel, for a worker that has gone or closes its connection.
func (s *Session) Dismiss() {
	for _, ch := range s.channels {
		ch.dismissed = true
		s.dropDeliveries(ch)
	}
}

// Lose records that the connection to the broker is gone.
func (s *Session) Lose() { s.lost = true }

// Lost reports whether the connection to the broker is gone.
func (s *Session) Lost() bool { return s.lost }

// GivenUp returns the messages that are to be settled, in the order in which they were decided.
// Messages of one channel also keep their order over several calls.
func (s *Session) GivenUp() []*Message {
	if s.lost || len(s.givenUp) == 0 {
		return nil
	}
	return s.takeGivenUp()
}

// End returns all remaining messages for settlement, when the connection has closed.
func (s *Session) End() []*Message {
	s.DropTransactions()
	for _, ch := range s.channels {
		s.giveUp(s.takeAll(ch))
		s.dropDeliveries(ch)
	}
	clear(s.channels)
	return s.takeGivenUp()
}

// takeGivenUp removes and returns the messages that need settlement, in their original order.
func (s *Session) takeGivenUp() []*Message {
	all := s.givenUp
	s.givenUp = nil
	slices.SortFunc(all, func(a, b *Message) int { return cmp.Compare(a.seq, b.seq) })
	return all
}
