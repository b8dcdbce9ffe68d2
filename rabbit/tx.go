package rabbit

import (
	"context"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// uncommitted is a publish that waits in the sidecar for the commit of its transaction.
type uncommitted struct {
	publish *settle.Message
	// properties have the stamp. They are set when the gate has accepted the message.
	properties []byte
	// release, when set, ends the use of a lease that was acquired for the message.
	release func()
}

// cutAtCommit returns how many commands may be decided together. A tx.commit is decided alone: it
// waits for the store, and messages that were accepted before it must not wait in the meantime.
func cutAtCommit(commands []command) int {
	for i, cmd := range commands {
		if cmd.method == wire.TxCommit {
			return max(i, 1)
		}
	}
	return len(commands)
}

// txSelect handles the worker's tx.select.
func (c *conn) txSelect(cmd command, ch *channel, toBroker chan<- outbound) {
	way, refusal := session.Sends, ""
	if ch != nil {
		c.mu.Lock()
		way, refusal = c.session.SelectTransactions(ch.Channel)
		c.mu.Unlock()
	}
	switch way {
	case session.Sends:
		c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
	case session.Closes:
		text := "PRECONDITION_FAILED - " + string(leaseclient.CodeUnsupported) + ": " + refusal
		c.closeRefused(cmd.channel, ch, amqp091.PreconditionFailed, text, cmd.method, toBroker)
	default: // the channel has ended
	}
}

// txRollback handles the worker's tx.rollback.
func (c *conn) txRollback(cmd command, ch *channel, toBroker chan<- outbound) {
	pass := true
	if ch != nil {
		c.mu.Lock()
		pass = c.session.Rollback(ch.Channel)
		c.mu.Unlock()
	}
	if pass {
		c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
	}
}

// txCommit asks the store to accept all messages of a transaction in one step, and sends them
// together with the worker's tx.commit.
func (c *conn) txCommit(cmd command, ch *channel, toBroker chan<- outbound) {
	if ch == nil {
		c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
		return
	}
	c.mu.Lock()
	tx, ok := c.session.Commit(ch.Channel)
	c.mu.Unlock()
	if !ok {
		return
	}
	accepted, err := c.beginTx(tx)
	var send []session.Outbound
	if err == nil {
		c.mu.Lock()
		send, err = c.session.Accepted(ch.Channel, tx, accepted, c.stampUncommitted)
		c.mu.Unlock()
	}
	publishes := make(map[*session.Message]*uncommitted)
	for _, m := range tx.Messages() {
		publishes[m] = c.forget(m)
	}
	if err != nil {
		for _, a := range accepted {
			c.end(a, leaseclient.OutcomeCancelled)
		}
		c.refuseChannel(cmd.channel, ch, amqp091.PreconditionFailed, c.refusedTx(err), cmd.method, toBroker)
		return
	}
	for _, s := range send {
		out := outbound{Outbound: s, channel: cmd.channel}
		switch m := s.Message; {
		case m == nil:
			out.bytes = cmd.frame
		case m.Ack:
			// The broker has got the acknowledgement before. The message has no frames here, and stands in
			// the list of the channel, so that its commit ends with the broker's answer to tx.commit.
		default:
			p := publishes[m]
			if out.publish, out.properties = p.publish, p.properties; m.Fenced() {
				c.s.opts.OnResult(fence.WriteResult{})
			} else {
				out.properties = p.publish.Clean()
			}
		}
		c.pass(out, toBroker)
	}
}

// stampUncommitted stamps a message that the gate has accepted, and reports whether its properties
// fit into one frame.
func (c *conn) stampUncommitted(m *session.Message) bool {
	p := c.uncommitted[m]
	p.properties = p.publish.Stamped(m.Accepted.Stamp)
	return !c.tooLong(p.properties)
}

// beginTx asks the gate to accept the planned commits of a transaction, and returns them in the
// order of its messages.
func (c *conn) beginTx(tx session.Transaction) ([]*fence.Accepted, error) {
	var commits []leaseclient.Commit
	var repeatable []bool
	for _, m := range tx.Messages() {
		if m.Planned != nil {
			commits, repeatable = append(commits, m.Planned.Commit), append(repeatable, m.Repeatable)
		}
	}
	if len(commits) == 0 {
		return nil, nil
	}
	c.awaitBroker()
	failpoint.Hit("rabbit.before-begin")
	ctx, cancel := context.WithTimeout(c.ctx, c.s.opts.Timeout)
	defer cancel()
	accepted, err := c.accept(ctx, tx.Ref, commits, repeatable)
	failpoint.Hit("rabbit.after-begin")
	return accepted, err
}

// hold keeps a publish until its transaction ends. The transaction also keeps the lease that was
// acquired for it.
func (c *conn) hold(m *session.Message, p *settle.Message, adm *admission) {
	if c.uncommitted == nil {
		c.uncommitted = make(map[*session.Message]*uncommitted)
	}
	c.uncommitted[m] = &uncommitted{publish: p, release: adm.release}
	adm.release = nil
}

// forget drops a publish whose transaction has ended, releases its lease, and returns it; nil for
// an acknowledgement.
func (c *conn) forget(m *session.Message) *uncommitted {
	p := c.uncommitted[m]
	delete(c.uncommitted, m)
	if p != nil && p.release != nil {
		p.release()
	}
	return p
}

// forgetDropped drops the publishes whose transactions have ended without a commit.
func (c *conn) forgetDropped() {
	if len(c.uncommitted) == 0 {
		return
	}
	c.mu.Lock()
	all := c.session.Dropped()
	c.mu.Unlock()
	for _, m := range all {
		c.forget(m)
	}
}

// dropTransactions drops all open transactions, at the end of the decider.
func (c *conn) dropTransactions() {
	c.mu.Lock()
	c.session.DropTransactions()
	c.mu.Unlock()
	c.forgetDropped()
}

// refusedTx reports the refusal of a transaction, and returns the text for the worker. The channel
// is closed with it, so that the broker rolls its part of the transaction back.
func (c *conn) refusedTx(err error) string {
	return c.refused("a transaction", "PRECONDITION_FAILED", err)
}

// tooLong reports whether the properties of a message do not fit into one frame for the broker.
func (c *conn) tooLong(properties []byte) bool {
	return len(properties)+wire.HeaderSize+wire.Overhead > c.upFrameMax
}
