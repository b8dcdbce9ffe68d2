package rabbit

import (
	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxTasks bounds the tasks that wait for a connection's decider. The decider calls each of them
// within the time of one batch.
const maxTasks = 1024

// enqueueTask has the decider call a function between two batches: the decider makes the order of
// what goes to the broker. enqueueTask returns at once. When maxTasks functions wait already, the
// new one is dropped.
func (c *conn) enqueueTask(f func(toBroker chan<- outbound)) {
	select {
	case c.tasks <- f:
	default:
	}
}

// LeaseLost puts every message for which the lost lease was acquired back into its queue. As the
// policy says, the sidecar rejects the one message, or closes its channel on both sides.
//
// With consumers set, LeaseLost also closes the channels on which a worker could get further
// messages for the lost lease. Where acknowledgements are fenced, these are the channels that have
// deliveries of its identity. Elsewhere these are all channels with a consumer.
//
// Connections of workers that may not use the lease are left alone. LeaseLost returns at once.
func (s *Server) LeaseLost(ref leaseclient.Ref, consumers bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		c.losses++
		c.mu.Unlock()
		c.notify()
		c.enqueueTask(func(toBroker chan<- outbound) { c.leaseLost(ref, consumers, toBroker) })
	}
}

// leaseLost is [Server.LeaseLost] for one connection. The decider calls it.
func (c *conn) leaseLost(ref leaseclient.Ref, consumers bool, toBroker chan<- outbound) {
	if c.worker != nil && !c.worker.May(ref.Identity) {
		return // the lease belongs to another worker
	}
	c.mu.Lock()
	all := c.session.LeaseLost(ref, consumers)
	channels := make([]*channel, len(all))
	for i, loss := range all {
		channels[i] = c.channels[loss.ID]
		c.advance(channels[i])
	}
	c.mu.Unlock()
	for i, loss := range all {
		ch := channels[i]
		for _, tag := range loss.Back {
			c.log.Info("put a message back into its queue whose lease is lost", zap.Uint16("channel", loss.ID), zap.Uint64("delivery_tag", tag), zap.String("lease_id", ref.LeaseID))
		}
		if !loss.Closes {
			continue
		}
		e := &leaseclient.Error{Code: leaseclient.CodeLost, Op: "consume", Detail: "what was delivered on this channel goes back to its queue"}
		correlation := leaseclient.NewID("corr")
		c.log.Info("closed a channel that takes messages for a lost lease", refusalFields(e, correlation)...)
		c.refuseChannel(loss.ID, ch, amqp091.AccessRefused, refusalText("ACCESS_REFUSED", e, correlation), wire.BasicConsume, toBroker)
	}
}
