package rabbit

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// writeBytes is the size at which the loop stops adding outbox entries to a single write.
	writeBytes = 256 << 10
	// keptWriteBytes is the largest write buffer that is reused for the next write.
	keptWriteBytes = 4 * writeBytes
	// The loop pauses before the next command while the outbox holds more than outboxBytes bytes or
	// more than outboxLength entries.
	outboxBytes  = 8 << 20
	outboxLength = 2 * batchCommands
)

// outbound is a message or command that is queued for the broker.
type outbound struct {
	session.Outbound
	// bytes holds the command's encoded frames or, if publish is set, the properties to send with
	// that message.
	bytes   []byte
	publish *settle.Message
	// awaitsConfirms is set if this entry must not be sent until the broker has confirmed all
	// earlier fenced messages on its channel. An entry without a channel waits for all channels.
	awaitsConfirms bool
	// last is set for connection.close and connection.close-ok.
	last bool
}

// framesFor returns an outbox entry for frames that don't affect the session's state. ch may be
// nil.
func framesFor(ch *session.Channel, frames []byte) outbound {
	return outbound{Outbound: session.Outbound{Channel: ch}, bytes: frames}
}

func (out *outbound) size() int {
	if out.publish != nil {
		return len(out.bytes) + len(out.publish.Body)
	}
	return len(out.bytes)
}

// outbox is the queue of frames waiting to be written to the broker.
type outbox struct {
	queue []outbound
	size  int
	// urgent holds small frames that are written ahead of queue, whose frames may depend on them.
	urgent []byte
	// current is the most recent write, whose buffer is reused for the next write. The broker
	// writer owns it while writing is set.
	current brokerWrite
	writing bool
	// closed is set once the loop has finished and will write no more frames to the broker.
	closed bool
}

func (o *outbox) add(out outbound) { o.queue, o.size = append(o.queue, out), o.size+out.size() }

func (o *outbox) hasRoom() bool { return o.size <= outboxBytes && len(o.queue) <= outboxLength }

func (o *outbox) empty() bool { return len(o.queue)+len(o.urgent) == 0 && !o.writing }

// largeWrite returns the size of the current write if its buffer is too large to be reused, and otherwise zero.
func (o *outbox) largeWrite() int {
	if cap(o.current.frames) > keptWriteBytes {
		return len(o.current.frames)
	}
	return 0
}

// needsWriter reports whether anything is waiting for the current write to complete. If not, the
// completion doesn't need to wake the loop, which saves a goroutine switch for a lone publish.
func (o *outbox) needsWriter() bool {
	return len(o.queue)+len(o.urgent)+o.largeWrite() > 0 || slices.ContainsFunc(o.current.messages, (*session.Message).EndsWithWrite)
}

// sendUrgent queues small frames ahead of the rest of the outbox. If they pile up beyond
// writeBytes, the broker has evidently stopped reading, and the connection is reset.
func (l *loop) sendUrgent(frames []byte) {
	l.outbox.urgent = append(l.outbox.urgent, frames...)
	if len(l.outbox.urgent) > writeBytes {
		l.resetBroker(errBrokerLost)
	}
}

// drained reports whether no confirms are pending on ch, or on any channel if ch is nil. It also
// returns true once the broker connection is lost, so a wait for drained can't outlast the confirm
// timeout.
func (l *loop) drained(ch *session.Channel) bool {
	return l.session.BrokerLost() || l.session.Drained(ch)
}

// forward starts a write with the entries at the head of the outbox, unless a write is already in
// progress. It reports whether it removed anything from the outbox.
func (l *loop) forward() bool {
	o, w := &l.outbox, &l.outbox.current
	if o.writing || o.closed || o.empty() {
		return false
	}
	w.frames, o.urgent = append(w.frames, o.urgent...), nil
	n := 0
	for ; n < len(o.queue) && len(w.frames) < writeBytes; n++ {
		out := &o.queue[n]
		if out.awaitsConfirms && (len(w.frames) > 0 || !l.drained(out.Channel)) {
			break
		}
		l.appendToWrite(out, w)
		o.size -= out.size()
	}
	o.queue = slices.Delete(o.queue, 0, n)
	l.settleAbandoned()
	switch {
	case len(w.frames) == 0:
		return n > 0
	case l.session.BrokerLost():
		l.onWritten(errBrokerLost)
	default:
		o.writing = true
		w.deadlinesSuspended, w.hasPresenceQueue, w.grace = l.deadlinesSuspended(l.host.now()), l.presence.exists, l.grace()
		l.host.write(*w)
	}
	return true
}

// appendToWrite adds the frames of an outbox entry to a write, unless the session decides not to send them.
func (l *loop) appendToWrite(out *outbound, w *brokerWrite) {
	if out.last {
		l.closing.Store(true)
	}
	p := l.session.PrepareSend(out.Outbound)
	if p.Refused {
		l.ledger.finish(session.MessageResult{Message: out.Message, Result: session.Refused})
	}
	if p.DeadlineOf != nil {
		w.messages = append(w.messages, p.DeadlineOf)
	}
	if p.SelectFirst {
		w.frames = wire.AppendMethod(w.frames, out.Channel.ID(), wire.ConfirmSelect, []byte{1})
	}
	switch {
	case !p.Send:
	case out.publish != nil:
		w.frames = out.publish.AppendTo(w.frames, out.Channel.ID(), out.bytes, l.upFrameMax)
	default:
		w.frames = append(w.frames, out.bytes...)
	}
}

// onWritten handles the result of a write to the broker. After a successful write it ends the
// commits of the acknowledgements that were written, because the broker never confirms
// acknowledgements.
func (l *loop) onWritten(err error) {
	o, w := &l.outbox, l.outbox.current
	if err != nil {
		l.resetBroker(err)
		l.session.AbandonUnsent(w.messages)
	}
	for _, m := range w.messages {
		if err == nil && m.EndsWithWrite() {
			l.ledger.end(m.Accepted, leaseclient.OutcomeConfirmed)
		}
	}
	if clear(w.messages); cap(w.frames) > keptWriteBytes {
		w.frames = nil
	}
	o.current, o.writing = brokerWrite{frames: w.frames[:0], messages: w.messages[:0]}, false
}
