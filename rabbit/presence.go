package rabbit

import (
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// declareTime bounds the wait for a presence queue. A cluster that has lost a node may take messages
	// and declare no queue.
	declareTime = 3 * time.Second
)

// presence is an exclusive queue that the sidecar declares on the worker's connection to
// RabbitMQ before its first fenced message. RabbitMQ deletes the queue when it is done with
// the connection, whatever became of the sidecar. As long as the queue is there, a message
// that was written to the connection may still arrive. The commit log names the queue with
// each message, and settlement waits until it is gone. The queue has a consumer, since a policy with
// "expires" deletes queues without one.
type presence struct {
	// channel is the number of a channel that the sidecar uses for itself; zero where the broker
	// allows only one channel.
	channel uint16
	queue   string
	// open is set when the sidecar's channel was opened, asked when the queue was declared, answered
	// when nobody waits for the declaration, and there when the queue exists.
	open, asked, answered, there bool
	// leaving is set when the queue is to be deleted as soon as no fenced message is on its way.
	leaving bool
}

// declarePresence declares the presence queue of the connection, once. The decider calls it. It
// does not wait for the broker's answer.
func (c *conn) declarePresence() {
	p := &c.presence
	if p.asked || p.channel == 0 {
		return
	}
	p.asked = true
	c.send(wire.AppendIdleConsumer(wire.AppendExclusiveQueue(c.openOwnChannel(), p.channel, p.queue), p.channel, p.queue))
}

// openOwnChannel returns the frame that opens the sidecar's channel; nil when the channel is open.
func (c *conn) openOwnChannel() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.presence.open {
		return nil
	}
	c.presence.open = true
	return wire.AppendMethod(nil, c.presence.channel, wire.ChannelOpen, []byte{0})
}

// StoreLost deletes the presence queues of all connections, each as soon as no fenced message is on
// its way. A sidecar that cannot reach the lease store cannot end its commits there. The successor
// then looks whether the presence queue still exists, and would wait for all of [settle.DrainTime].
// The next fenced message of a connection declares another queue.
func (s *Server) StoreLost() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		c.presence.leaving = c.presence.there
		c.mu.Unlock()
	}
}

// leave deletes the presence queue, unless a fenced message is on its way. The decider calls it, so
// that no message is being accepted at the same time.
func (c *conn) leave() {
	c.mu.Lock()
	p := c.presence
	idle := p.leaving && c.session.Idle() && len(c.uncommitted) == 0
	if idle {
		// The broker reader reads the number of the channel without the lock.
		c.presence.queue = settle.NewPresenceQueue()
		c.presence.asked, c.presence.answered, c.presence.there, c.presence.leaving = false, false, false, false
	}
	c.mu.Unlock()
	if idle {
		c.send(wire.AppendDeleteQueue(c.openOwnChannel(), p.channel, p.queue))
	}
}

// awaitPresence declares the presence queue before the first fenced message, and returns its name for
// the commit log. The decider calls it.
func (c *conn) awaitPresence() string {
	if c.presence.channel == 0 || c.s.opts.Observe != nil {
		return ""
	}
	c.mu.Lock()
	answered, queue := c.presence.answered, c.present()
	c.mu.Unlock()
	if answered {
		return queue
	}
	c.declarePresence()
	c.await(declareTime, nil, func() bool { return c.presence.answered })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.presence.answered = true
	return c.present()
}

// awaitBroker waits while the broker blocks the connection. awaitBroker also returns when the
// connection has ended, and when a lease is lost: the store then refuses the messages, and the worker
// hears of it at once.
func (c *conn) awaitBroker() {
	c.mu.Lock()
	losses := c.losses
	c.mu.Unlock()
	c.await(0, nil, func() bool { return c.losses != losses || !c.blocked })
}

// present returns the name of the presence queue, or [settle.NoPresence]. It is empty where the broker allows
// only one channel. The connection's lock is held.
func (c *conn) present() string {
	if c.presence.channel != 0 && !c.presence.there {
		return settle.NoPresence
	}
	return c.presence.queue
}

// presenceAnswered takes a frame of the broker on the sidecar's own channel.
func (c *conn) presenceAnswered(f wire.Frame) {
	m := f.Method()
	if m == wire.ChannelClose {
		c.send(wire.AppendMethod(nil, f.Channel(), wire.ChannelCloseOK, nil))
		cl, _ := wire.ParseClose(f.Payload())
		c.log.Warn(presenceTrouble(cl), zap.Uint16("reply_code", cl.Code), zap.String("vhost", c.vhost))
	}
	defer c.notify()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch p := &c.presence; m {
	case wire.QueueDeclareOK:
		p.there = true
	case wire.BasicConsumeOK:
		p.answered = true
	case wire.ChannelClose:
		p.answered, p.open = true, false
	case wire.BasicCancel:
		// Somebody has deleted a presence queue.
		name, _ := wire.ParseName(f.Payload())
		p.there = p.there && name != p.queue
	}
}

// presenceTrouble says why the broker has refused a presence queue or its consumer, and what follows.
func presenceTrouble(cl wire.Close) string {
	if cl.Method == wire.BasicConsume {
		return `RabbitMQ does not let the worker's user consume from its presence queue, so a policy with "expires" can delete the queue, ` +
			`and a message can then arrive behind later ones. Let the user read queues named ^fencerider\.`
	}
	return "a connection has no presence queue, so its unconfirmed messages wait " + settle.DrainTime.String() + " if it breaks: " + settle.QueueRefusal(cl.Code)
}
