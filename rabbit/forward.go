package rabbit

import (
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// flushBytes is how much is gathered for one write.
	flushBytes = 256 << 10
	// queueBytes bounds the queue to the broker. A message that is larger than that waits until the
	// queue is empty.
	queueBytes = 8 << 20
)

// outbound is a message or a command in the queue to the broker.
type outbound struct {
	session.Outbound
	channel uint16
	// bytes are the frames of a command. A message has publish and properties instead: its frames are
	// made when they are written into the buffer for the broker.
	bytes      []byte
	publish    *settle.Message
	properties []byte
	// room is how many bytes of the queue's bound it takes.
	room int64
	// drainChannel and drain are set when it is sent only after the broker has answered for every
	// fenced message that was sent before: on the same channel, or on all channels.
	drainChannel, drain bool
	// leaving is set for the last command of the connection.
	leaving bool
}

// forward writes the queue to the broker, in order. When the queue is closed and empty, forward
// waits for the confirms of the messages that it has sent.
func (c *conn) forward(toBroker <-chan outbound) {
	var buf []byte
	var held []*session.Message
	flush := func() {
		buf, held = c.flush(buf, held), nil
	}
	for {
		var out outbound
		var ok bool
		select {
		case out, ok = <-toBroker:
		default:
			flush()
			select {
			case out, ok = <-toBroker:
			case b := <-c.urgent:
				buf = append(buf, b...)
				continue
			}
		}
		// The next frames in the queue may rely on an urgent frame that came before them.
		for urgent := true; urgent; {
			select {
			case b := <-c.urgent:
				buf = append(buf, b...)
			default:
				urgent = false
			}
		}
		if !ok {
			break
		}
		if out.drain || out.drainChannel {
			flush()
			c.drainFor(out)
		}
		if out.leaving {
			c.mu.Lock()
			c.leaving = true
			c.mu.Unlock()
		}
		buf, held = c.place(out, buf, held)
		c.handOver()
		if len(buf) >= flushBytes || out.leaving {
			flush()
		}
		c.room.Release(out.room)
	}
	flush()
	c.drainFor(outbound{drain: true})
}

// place adds frames to the next write, or leaves them out, as the session decides.
func (c *conn) place(out outbound, buf []byte, held []*session.Message) ([]byte, []*session.Message) {
	c.mu.Lock()
	p := c.session.Place(out.Outbound)
	c.counted()
	c.mu.Unlock()
	if p.Refused {
		c.finish([]session.Ending{{Message: out.Message, Answer: session.Refused}})
	}
	if p.Held != nil {
		held = append(held, p.Held)
	}
	if p.SelectFirst {
		buf = wire.AppendMethod(buf, out.channel, wire.ConfirmSelect, []byte{1})
	}
	switch {
	case !p.Send:
	case out.publish != nil:
		buf = out.publish.AppendTo(buf, out.channel, out.properties, c.upFrameMax)
	default:
		buf = append(buf, out.bytes...)
	}
	return buf, held
}

// flush writes the gathered frames. Directly before the write it checks once more that every fenced
// message among them may still be sent.
func (c *conn) flush(buf []byte, held []*session.Message) []byte {
	if len(buf) == 0 || c.failure() != nil {
		c.unsent(held)
		return buf[:0]
	}
	c.mu.Lock()
	excused := c.excused()
	// Settlement sends no message of this connection as long as the presence queue exists.
	safe := excused && c.presence.there
	c.mu.Unlock()
	// The clock is read once for all messages. It also counts the time while the machine is suspended,
	// and so each reading costs a system call.
	var first *fence.Accepted
	for _, m := range held {
		if m.Fenced() && (first == nil || m.Accepted.Sooner(first)) {
			first = m.Accepted
		}
	}
	deadline := time.Time{}
	if first != nil {
		left := first.Remaining()
		if left <= 0 && !safe {
			c.cut(errLate)
			c.unsent(held)
			return buf[:0]
		}
		if !excused {
			deadline = time.Now().Add(left)
		}
		failpoint.Hit("rabbit.before-send")
	}
	_ = c.up.SetWriteDeadline(deadline)
	if _, err := c.up.Write(buf); err != nil {
		c.cut(err)
		c.unsent(held)
	} else {
		c.acked(held)
	}
	c.mu.Lock()
	c.upWrote = time.Now()
	c.mu.Unlock()
	if cap(buf) > 4*flushBytes {
		return nil
	}
	return buf[:0]
}

// unsent tells the session of messages that may not have been written.
func (c *conn) unsent(held []*session.Message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.session.Unsent(held)
}

// acked ends the commits of acknowledgements that were written. The broker does not answer them.
func (c *conn) acked(held []*session.Message) {
	for _, m := range held {
		if m.Ack && !m.Listed() {
			failpoint.Hit("rabbit.after-effect")
			c.end(m.Accepted, leaseclient.OutcomeConfirmed)
		}
	}
}

// drainFor waits until the broker has answered for every fenced message that was sent, on one
// channel or on all. The wait ends at the latest when the arrival bound of such a message has
// passed, since the connection is cut then. The broker gets heartbeats during the wait.
func (c *conn) drainFor(out outbound) {
	ch := out.Channel
	if out.drain {
		ch = nil
	}
	c.await(0, c.urgent, func() bool { return c.session.Drained(ch) })
}

// await waits until a condition holds, the connection is cut, or the limit has passed (zero means
// no limit). It reports whether the condition held. The decider and the forwarder call it. The
// condition is checked under the connection's lock, and again after each notify. urgent, when set,
// has frames that are written during the wait.
func (c *conn) await(limit time.Duration, urgent <-chan []byte, ok func() bool) bool {
	var over <-chan time.Time
	if limit > 0 {
		timer := time.NewTimer(limit)
		defer timer.Stop()
		over = timer.C
	}
	for {
		c.mu.Lock()
		done, failed := ok(), c.err != nil
		if c.changed == nil {
			c.changed = make(chan struct{})
		}
		changed := c.changed
		c.mu.Unlock()
		if done || failed {
			return done
		}
		select {
		case <-changed:
		case <-over:
			return false
		case b := <-urgent:
			c.flush(b, nil)
		}
	}
}

// send has a small frame overtake the queue to the broker. When the channel for such frames is
// full, the broker has not read for a long time, and the connection is cut.
func (c *conn) send(b []byte) {
	if !c.queueUrgent(b) {
		c.cut(errBrokerLost)
	}
}

// queueUrgent is like send, for callers that hold the connection's lock. It reports whether there
// was room.
func (c *conn) queueUrgent(b []byte) bool {
	select {
	case c.urgent <- b:
		return true
	default:
		return false
	}
}
