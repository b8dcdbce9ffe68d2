package rabbit

import (
	"errors"
	"time"

	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// readBroker reads frames from the broker, has the session decide about them, and passes the
// worker's on. When the worker is gone it goes on reading, since confirms are still to come.
func (c *conn) readBroker() {
	var set time.Time
	ending := false
	for {
		// A broker that is silent for longer than the heartbeat allows is gone. While the connection is
		// being closed, run bounds the time instead. The deadline is set once more when the closing
		// begins, since it may have passed while the reader waited for room in the worker's queue.
		if now, leaving := time.Now(), c.isLeaving(); now.Sub(set) > c.upHeartbeat/4 && !ending {
			set, ending = now, leaving
			_ = c.up.SetReadDeadline(now.Add(c.upHeartbeat*5/2 + time.Second))
		}
		f, err := wire.ReadFrame(c.ur, c.upFrameMax+wire.Overhead)
		if err != nil {
			if !c.isLeaving() {
				c.cut(errors.Join(errBrokerLost, err))
			} else {
				// Without ended, heartbeats of the worker would keep its reader running.
				c.mu.Lock()
				c.ended = true
				c.mu.Unlock()
				_ = c.client.SetReadDeadline(time.Now().Add(linger))
			}
			c.notify()
			return
		}
		if f.Type() == wire.FrameHeartbeat {
			continue
		}
		if !c.fromBroker(f) {
			continue
		}
		for _, g := range c.cutToSize(f) {
			if err := c.clientWriter.push(g); err != nil {
				_ = c.client.SetReadDeadline(time.Unix(1, 0))
			}
		}
		if f.Method() == wire.ConnectionCloseOK {
			// The broker sends nothing more, and waits until the sidecar closes the socket.
			return
		}
	}
}

// cutToSize makes a frame of the broker fit into the worker's frame size, which is smaller. A body
// is cut into several frames. A header cannot be cut. When it is too long because of the stamp, the
// stamp is taken out.
func (c *conn) cutToSize(f wire.Frame) []wire.Frame {
	most := c.frameMax - wire.Overhead
	if f.Type() == wire.FrameHeader && len(f.Payload()) > most {
		return []wire.Frame{settle.WithoutStamp(f)}
	}
	if f.Type() != wire.FrameBody || len(f.Payload()) <= most {
		return []wire.Frame{f}
	}
	var out []wire.Frame
	for rest := f.Payload(); len(rest) > 0; {
		n := min(len(rest), most)
		out = append(out, wire.AppendFrame(nil, wire.FrameBody, f.Channel(), rest[:n]))
		rest = rest[n:]
	}
	return out
}

// fromBroker handles a frame of the broker, and reports whether the worker gets it.
func (c *conn) fromBroker(f wire.Frame) bool {
	id, m := f.Channel(), f.Method()
	if id == 0 {
		switch m {
		case wire.ConnectionClose, wire.ConnectionCloseOK:
			c.brokerLeaves()
		case wire.ConnectionBlocked, wire.ConnectionUnblocked:
			c.block(m == wire.ConnectionBlocked)
			return c.hearsBlocked
		}
		return true
	}
	if id == c.presence.channel {
		c.presenceAnswered(f)
		return false
	}
	switch m {
	case wire.BasicAck, wire.BasicNack, wire.TxCommitOK:
		failpoint.Hit("rabbit.after-effect")
	case wire.ChannelClose, wire.ChannelCloseOK:
	default:
		return c.delivered(id, f)
	}
	return c.decided(id, f)
}

// decided carries out what the session decides about a frame of the broker, and reports whether the
// worker gets it.
func (c *conn) decided(id uint16, f wire.Frame) bool {
	c.mu.Lock()
	d, err := c.session.FromBroker(f)
	if ch := c.channels[id]; ch != nil && ch.Ended() {
		c.advance(ch)
		c.forgetClosed(id)
	}
	c.counted()
	if err == nil && len(d.ToBroker) > 0 && !c.queueUrgent(d.ToBroker) {
		// The broker must get the answer before the worker uses the number of the channel again.
		err = errBrokerLost
	}
	closes := f.Method() == wire.ChannelClose || f.Method() == wire.ChannelCloseOK
	if closes {
		// The lock is held, so that frames of the decider about this channel, or about a new one with the
		// same number, come behind this frame.
		if d.Pass {
			d.ToWorker = f
		}
		if len(d.ToWorker) > 0 {
			_ = c.clientWriter.inject(id, d.ToWorker)
		}
		d.ToWorker, d.Pass = nil, false
	}
	c.mu.Unlock()
	c.finish(d.Ended)
	if err != nil {
		c.cut(err)
		return false
	}
	if closes {
		c.handOver()
	}
	c.notify()
	if len(d.ToWorker) > 0 {
		if err := c.clientWriter.inject(id, d.ToWorker); errors.Is(err, errSlowWorker) {
			c.cut(err)
		}
	}
	return d.Pass
}

// forgetClosed drops a channel that the session has dropped. The lock is held.
func (c *conn) forgetClosed(id uint16) {
	if c.session.Channel(id) == nil {
		delete(c.channels, id)
	}
}

// block notes that the broker has stopped reading from this connection, or that it reads again.
// While it does not read, the worker waits, as it would without the sidecar.
func (c *conn) block(blocked bool) {
	c.mu.Lock()
	c.blocked = blocked
	if !blocked {
		c.freed = time.Now()
	}
	c.mu.Unlock()
	if blocked {
		c.log.Warn("RabbitMQ is short of memory or disk and has blocked a connection; its publishes wait")
	} else {
		c.log.Info("RabbitMQ reads from a connection again")
	}
	c.notify()
}

// brokerLeaves handles the end of the connection as the broker announces it:
// nothing will be confirmed any more.
func (c *conn) brokerLeaves() {
	c.mu.Lock()
	c.leaving = true
	c.session.BrokerLeaves()
	c.advanceAll()
	c.counted()
	c.mu.Unlock()
	c.handOver()
	c.notify()
}
