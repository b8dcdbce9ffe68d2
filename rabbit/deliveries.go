package rabbit

import (
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// rules are what the session must know of the options and of the policy that is in force.
func (c *conn) rules() session.Rules {
	o := &c.s.opts
	return session.Rules{
		Refused:       refusedMessages,
		Allowed:       func(right string) bool { return o.Effector.Rights.Has(right) },
		FencesAcks:    func(queue string) bool { return o.Policy().AcksFenced(queue) },
		FencesAnyAcks: func() bool { return o.Policy().FencesAcks() },
		OnDelivery:    func(queue string) bool { return o.Jobs != nil && o.Observe == nil && o.Policy().OnDelivery(queue) },
		ResolveAck:    func(v policy.Delivery) (policy.Decision, error) { return o.Policy().ResolveAck(v) },
		AddJob:        c.addJob,
		NameLease:     c.nameLease,
		Now:           time.Now,
		Wait:          o.LendWait,
		CutToSize:     c.cutToSize,
		Prefetch:      uint16(o.LendPrefetch),
		Returns:       o.LendReturns,
		Observe:       o.Observe != nil,
	}
}

// request passes a command on that asks for queues or deliveries, or that the sidecar need not
// know.
func (c *conn) request(cmd command, ch *channel, toBroker chan<- outbound) {
	if ch == nil {
		c.pass(ch.outbound(cmd.channel, cmd.frame), toBroker)
		return
	}
	c.mu.Lock()
	if ch.Ended() {
		c.mu.Unlock()
		return
	}
	r := c.session.Requests(ch.Channel, cmd.frame)
	c.advance(ch)
	c.mu.Unlock()
	switch {
	case r.Refusal != "" && c.s.opts.Observe != nil:
		c.wouldRefuse(&leaseclient.Error{Code: leaseclient.CodeUnsupported, Op: "consume", Detail: r.Refusal})
	case r.Refusal != "":
		c.refuseChannel(cmd.channel, ch, amqp091.AccessRefused, "ACCESS_REFUSED - "+string(leaseclient.CodeUnsupported)+": "+r.Refusal, cmd.method, toBroker)
		return
	}
	c.pass(ch.outbound(cmd.channel, r.Frames), toBroker)
}

// delivered handles a frame of the broker that belongs to a delivery or answers a request. It
// reports whether the worker gets the frame at once.
func (c *conn) delivered(id uint16, f wire.Frame) bool {
	c.mu.Lock()
	d, err := c.session.FromBroker(f)
	if ch := c.channels[id]; ch != nil && (d.Arrived || f.Type() == wire.FrameMethod && !f.Method().HasContent()) {
		c.advance(ch)
	}
	c.mu.Unlock()
	if err != nil {
		c.cut(err)
		return false
	}
	if d.Arrived {
		// The reader waits for room after whole deliveries only. While one is incomplete, it
		// cannot be handed out, which would make room.
		c.clientWriter.awaitRoom()
	}
	// When the worker has got the beginning of a content, it gets the rest, too.
	return d.Pass || !d.Held && f.Type() != wire.FrameMethod && c.clientWriter.inContent(id)
}
