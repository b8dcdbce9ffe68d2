package rabbit

import (
	"context"
	"strings"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// headerJobLease has the id of the lease with which a job is delivered. It differs from headerLease,
// since workers copy the headers of a job into messages for other targets.
const headerJobLease = "x-fencerider-job-lease"

// advance carries out what the session decides about the held deliveries of a channel. It is called
// after everything that can change them. The connection's lock is held, so that the worker gets its
// tags in order, and no consumer is cancelled in between.
func (c *conn) advance(ch *channel) {
	m := c.session.Advance(ch.Channel)
	c.clientWriter.hand(ch.ID(), m.ToWorker, c.session.HeldBytes())
	for _, a := range m.Ask {
		ctx, cancel := context.WithTimeout(c.ctx, c.s.opts.LendWait)
		ch.waits[a] = cancel
		job := a.Job
		c.handing.Go(func() {
			defer cancel()
			c.clientWriter.room()
			err := job.Await(ctx)
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(ch.waits, a)
			c.session.Answer(a, err)
			c.advance(ch)
		})
	}
	for _, a := range m.Stop {
		if cancel := ch.waits[a]; cancel != nil {
			cancel()
		}
	}
	for _, n := range m.Notes {
		fields := []zap.Field{zap.String("queue", n.Queue)}
		if n.Cause != nil {
			e := leaseclient.AsError(n.Cause)
			fields = append(fields, zap.String("code", string(e.Code)), zap.String("reason", e.Detail), zap.NamedError("cause", e))
		}
		c.log.Warn(n.Text, fields...)
	}
	if c.session.Due() {
		c.wakeDecider()
	}
}

// advanceAll is advance for all channels.
func (c *conn) advanceAll() {
	for _, ch := range c.channels {
		c.advance(ch)
	}
}

// tick lets time pass for the held deliveries.
func (c *conn) tick() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ch := range c.channels {
		if ch.Holds() {
			c.advance(ch)
		}
	}
}

// wakeDecider has the decider call sendOwn, which it does after any task.
func (c *conn) wakeDecider() {
	if len(c.tasks) == 0 {
		c.enqueueTask(func(chan<- outbound) {})
	}
}

// sendOwn sends the sidecar's own rejects and credit. The decider calls it between two batches.
func (c *conn) sendOwn(toBroker chan<- outbound) {
	c.mu.Lock()
	all := c.session.ToBroker()
	c.mu.Unlock()
	for _, f := range all {
		c.pass(outbound{Outbound: session.Outbound{Channel: f.Channel}, channel: f.Channel.ID(), bytes: f.Bytes}, toBroker)
	}
}

// addJob records the job of a held delivery. The connection's lock is held.
func (c *conn) addJob(core *session.Channel, a *session.Arrival) fence.Job {
	ch := c.channels[core.ID()]
	r := fence.JobRequest{Decision: a.Decision, Queue: a.Queue, Channel: ch.number, NoPrefetch: a.NoPrefetch()}
	r.Waits = func(cause error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.session.Waits(a, cause)
		c.advance(ch)
	}
	if c.worker != nil {
		r.May = c.worker.May
	}
	return c.s.opts.Jobs.Add(r)
}

// nameLease returns a content header with the id of its job's lease. A header that has no room for
// the id in the worker's frame size gets none.
func (c *conn) nameLease(f wire.Frame, ref leaseclient.Ref) wire.Frame {
	h, err := wire.ParseHeader(f.Payload())
	if err != nil {
		return f
	}
	props, err := wire.ParseProperties(h.Properties)
	if err != nil {
		return f
	}
	earlier := func(key string) bool { return strings.EqualFold(key, headerJobLease) }
	h.Properties = props.Rewrite(earlier, wire.AppendTextField(nil, headerJobLease, ref.LeaseID), "")
	if len(h.Properties)+wire.HeaderSize+wire.Overhead > c.frameMax {
		h.Properties = props.Rewrite(earlier, nil, "")
	}
	return h.Append(nil, f.Channel())
}
