package rabbit

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// abandonAll hands every accepted message without a confirm over to settlement, in order, when the
// connection has ended.
func (c *conn) abandonAll() {
	c.mu.Lock()
	all := c.session.End()
	c.advanceAll()
	clear(c.channels)
	c.counted()
	c.mu.Unlock()
	c.settle(all, false)
}

// handOver hands the messages that the session has given up over to settlement. Several goroutines
// call it. The settling lock covers both steps, taking the messages from the session and handing
// them over. So messages that are given up later also come to settlement later.
func (c *conn) handOver() {
	c.settling.Lock()
	defer c.settling.Unlock()
	c.mu.Lock()
	all, lives := c.session.GivenUp(), !c.leaving
	c.mu.Unlock()
	c.settle(all, lives)
}

// settle hands messages over to settlement, in their order. lives is set when only the channels of
// the messages have ended, and the connection goes on.
func (c *conn) settle(all []*session.Message, lives bool) {
	if len(all) == 0 {
		return
	}
	c.mu.Lock()
	presence := c.present()
	c.mu.Unlock()
	var as []*fence.Accepted
	for _, m := range all {
		if !m.Fenced() {
			continue
		}
		switch {
		case lives:
			c.s.opts.Effector.Hand(m.Accepted.Commit.ID, settle.Notes{Right: m.Right})
		case m.Repeatable:
			c.s.opts.Effector.Hand(m.Accepted.Commit.ID, settle.Notes{Presence: presence, Right: m.Right})
		}
		as = append(as, m.Accepted)
	}
	if len(as) > 0 {
		c.log.Warn("accepted messages were not confirmed, they are being settled", zap.Int("messages", len(as)))
		c.abandon(as)
	}
}

// finish ends the commits of messages that the broker has decided about.
func (c *conn) finish(all []session.Ending) {
	for _, e := range all {
		if e.Answer == session.Rejected && e.Fenced() && e.Tag == 0 {
			c.log.Warn("RabbitMQ has rejected an accepted message, since a queue is full or has failed; its worker has not asked for confirms and does not hear of it",
				zap.String("commit_id", e.Accepted.Commit.ID), zap.String("exchange_and_routing_key", e.Accepted.Commit.Target))
		}
		// A queue can reject only a message whose user had the right to publish it.
		if e.Right != "" {
			c.s.opts.Effector.Rights.Show(e.Right, e.Answer != session.Refused)
		}
		if e.Fenced() {
			c.end(e.Accepted, e.Outcome())
		}
	}
}

// counted updates the number of messages that wait for their confirm. The connection's lock is
// held.
func (c *conn) counted() {
	n := int64(c.session.Unconfirmed())
	if c.unconfirmed.Swap(n) == 0 && n > 0 {
		c.clientWriter.wake()
	}
}
