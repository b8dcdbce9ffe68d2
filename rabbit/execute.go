package rabbit

import (
	"context"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// pass puts something into the queue to the broker, and waits until there is room for it.
func (c *conn) pass(out outbound, toBroker chan<- outbound) {
	out.room = int64(len(out.bytes))
	if out.publish != nil {
		out.room = int64(len(out.properties) + len(out.publish.Body))
	}
	out.room = min(out.room, queueBytes)
	// Acquire cannot fail: the forwarder empties the queue even when the connection is gone.
	_ = c.room.Acquire(context.Background(), out.room)
	toBroker <- out
}

// execute carries one command out, in the order in which the worker has sent them.
func (c *conn) execute(cmd command, adm *admission, toBroker chan<- outbound) {
	if cmd.channel == 0 {
		out := outbound{bytes: cmd.frame}
		switch cmd.method {
		case wire.UpdateSecret:
			if c.s.opts.Login != nil {
				// The worker's secret is for the sidecar. The broker does not know it.
				_ = c.clientWriter.inject(0, wire.AppendMethod(nil, 0, wire.UpdateSecretOK, nil))
				return
			}
		case wire.ConnectionClose:
			c.dismiss()
			out.drain, out.leaving = true, true
		case wire.ConnectionCloseOK:
			out.leaving = true
		}
		c.pass(out, toBroker)
		return
	}
	ch := c.channel(cmd.channel)
	if cmd.ack != nil {
		c.acknowledge(cmd, ch, adm, toBroker)
		return
	}
	switch cmd.method {
	case wire.ChannelOpen:
		c.opened(cmd, toBroker)
	case wire.ChannelClose:
		c.workerCloses(cmd, toBroker)
	case wire.ChannelCloseOK:
		c.workerClosedOK(cmd, toBroker)
	case wire.BasicPublish:
		c.publish(cmd, adm, toBroker)
	case wire.ConfirmSelect:
		if ch != nil {
			if c.dropping(ch) {
				return
			}
			c.mu.Lock()
			ch.SelectConfirms()
			c.mu.Unlock()
		}
		c.declarePresence() // a fenced message is likely to follow
		c.pass(outbound{Outbound: session.Outbound{Channel: ch.core(), Step: session.SelectsConfirms}, channel: cmd.channel, bytes: cmd.frame}, toBroker)
	case wire.TxSelect:
		c.txSelect(cmd, ch, toBroker)
	case wire.TxCommit:
		c.txCommit(cmd, ch, toBroker)
	case wire.TxRollback:
		c.txRollback(cmd, ch, toBroker)
	default:
		c.request(cmd, ch, toBroker)
	}
}

// outbound returns frames for a channel that change nothing in the session.
func (ch *channel) outbound(id uint16, frames []byte) outbound {
	return outbound{Outbound: session.Outbound{Channel: ch.core()}, channel: id, bytes: frames}
}

// opened starts a channel. When the broker has not closed an earlier channel with the same number
// yet, opened waits for that. A client need not wait, and the sidecar must not mix up the two
// channels.
func (c *conn) opened(cmd command, toBroker chan<- outbound) {
	if cmd.channel == c.presence.channel {
		c.violated(&protocolError{530, "NOT_ALLOWED - channel number is larger than the negotiated channel_max"})
		return
	}
	if ch := c.channel(cmd.channel); ch != nil {
		c.mu.Lock()
		violates := c.session.Reopen(cmd.channel) == session.Violates
		c.mu.Unlock()
		if violates {
			c.violated(&protocolError{504, "CHANNEL_ERROR - second 'channel.open' seen"})
			return
		}
		if !c.await(closeWait, nil, func() bool { return c.session.Reopen(cmd.channel) == session.Opens }) {
			c.cut(errChannelOpen)
			return
		}
	}
	c.mu.Lock()
	ch := c.s.newChannel(c.session.Open(cmd.channel))
	c.channels[cmd.channel] = ch
	c.mu.Unlock()
	c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
}

// workerCloses handles the worker's channel.close.
func (c *conn) workerCloses(cmd command, toBroker chan<- outbound) {
	c.mu.Lock()
	ch := c.channels[cmd.channel]
	pass := c.session.WorkerCloses(cmd.channel)
	if ch != nil {
		c.advance(ch)
	}
	c.mu.Unlock()
	if !pass {
		// The channel was closed before, and the worker did not know that yet.
		_ = c.clientWriter.inject(cmd.channel, wire.AppendMethod(nil, cmd.channel, wire.ChannelCloseOK, nil))
		return
	}
	out := ch.outbound(cmd.channel, cmd.frame)
	out.Step, out.drainChannel = session.ClosesChannel, ch != nil
	c.pass(out, toBroker)
}

// workerClosedOK handles the worker's channel.close-ok.
func (c *conn) workerClosedOK(cmd command, toBroker chan<- outbound) {
	c.mu.Lock()
	ch := c.channels[cmd.channel]
	answer := c.session.WorkerAnswers(cmd.channel)
	c.forgetClosed(cmd.channel)
	c.mu.Unlock()
	if answer {
		c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
	}
}

// publish carries out what was decided about a publish.
func (c *conn) publish(cmd command, adm *admission, toBroker chan<- outbound) {
	ch := c.channel(cmd.channel)
	if cmd.publish.Immediate && ch != nil && !c.dropping(ch) {
		// The broker does not support immediate and would close the connection. If the message were
		// accepted first, settlement would deliver it after that.
		if adm.accepted != nil {
			c.end(adm.accepted, leaseclient.OutcomeCancelled)
		}
		c.violated(&protocolError{540, "NOT_IMPLEMENTED - immediate=true"})
		return
	}
	m := &session.Message{Accepted: adm.accepted, Repeatable: adm.repeatable, Right: adm.right}
	decision, properties, err := session.Denied, []byte(nil), adm.err
	transacted := ch != nil && ch.Transacted()
	switch {
	case !transacted:
		decision, properties, err = c.stamp(cmd.publish, adm)
	case err == nil:
		decision, m.Accepted, m.Planned, m.Size = session.Admitted, nil, adm.planned(), cmd.size()+len(adm.commit.Effect)
	}
	c.mu.Lock()
	way, txErr := c.session.Publish(cmd.channel, m, decision)
	c.mu.Unlock()
	if txErr != nil {
		err = txErr
	}
	if way != session.Sends && adm.accepted != nil {
		c.end(adm.accepted, leaseclient.OutcomeCancelled)
	}
	switch way {
	case session.Sends:
		if adm.accepted != nil {
			c.s.opts.OnResult(fence.WriteResult{})
		}
		out := ch.outbound(cmd.channel, nil)
		out.Message, out.publish, out.properties = m, cmd.publish, properties
		c.pass(out, toBroker)
	case session.Acks:
		if m.Tag != 0 {
			_ = c.clientWriter.inject(cmd.channel, wire.AppendAck(nil, cmd.channel, m.Tag))
		}
	case session.Nacks:
		if err := c.clientWriter.inject(cmd.channel, c.refuseConfirm(cmd.channel, cmd.publish, m.Tag, err)); err != nil {
			c.cut(err)
		}
	case session.Closes:
		if transacted {
			c.closeRefused(cmd.channel, ch, amqp091.PreconditionFailed, c.refusedTx(err), cmd.method, toBroker)
			return
		}
		ch.dropsResults = mayPass(err, adm.ref)
		c.dropResult(ch, cmd.publish)
		c.closeRefused(cmd.channel, ch, amqp091.AccessRefused, c.refusedPublish(cmd.publish, err), cmd.method, toBroker)
	case session.Holds:
		c.hold(m, cmd.publish, adm)
	case session.Unopened:
		c.violated(&protocolError{504, "CHANNEL_ERROR - expected 'channel.open'"})
	case session.Drops:
		c.dropResult(ch, cmd.publish)
	}
}

// stamp says what the admission of a publish means for the session. It returns the properties with
// which the message goes to the broker, or the reason why it does not go.
func (c *conn) stamp(p *settle.Message, adm *admission) (session.Admission, []byte, error) {
	switch {
	case adm.err != nil:
		return session.Denied, nil, adm.err
	case adm.free:
		return session.Admitted, p.Clean(), nil
	case adm.held:
		return session.Denied, nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin", Detail: "the transaction that this message came for is not there"}
	}
	decision, err := session.AdmissionOf(adm.accepted)
	if decision != session.Admitted {
		return decision, nil, err
	}
	properties := p.Stamped(adm.accepted.Stamp)
	if c.tooLong(properties) {
		return session.Denied, nil, session.StampTooLong()
	}
	return session.Admitted, properties, nil
}

// refuseChannel closes a channel on both sides.
func (c *conn) refuseChannel(id uint16, ch *channel, code uint16, text string, m wire.Method, toBroker chan<- outbound) {
	c.mu.Lock()
	refused := c.session.Refuse(ch.Channel)
	c.mu.Unlock()
	if refused { // otherwise the channel ends for another reason, and the worker is told that one
		c.closeRefused(id, ch, code, text, m, toBroker)
	}
}

// closeRefused tells both sides that a channel is closed.
func (c *conn) closeRefused(id uint16, ch *channel, code uint16, text string, m wire.Method, toBroker chan<- outbound) {
	c.mu.Lock()
	c.advance(ch)
	c.mu.Unlock()
	if err := c.clientWriter.inject(id, rejectChannel(id, code, text, m)); err != nil {
		c.cut(err)
	}
	// The broker gets the close after it has confirmed the messages that were accepted before.
	// Otherwise settlement would publish them a second time.
	out := ch.outbound(id, wire.Close{Code: 200, Text: "fenced"}.Append(nil, id, wire.ChannelClose))
	out.Step, out.drainChannel = session.ClosesChannel, true
	c.pass(out, toBroker)
}
