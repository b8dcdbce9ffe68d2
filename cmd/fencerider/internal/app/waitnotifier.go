package app

import (
	"context"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit"
)

// waitNotifier wraps the gate and the lease pool for the CouchDB adapter. It tells the RabbitMQ
// adapter whenever the sidecar is making a CouchDB request wait, because a worker that is blocked
// on the request may be unable to send AMQP heartbeats.
type waitNotifier struct {
	fence.Gate
	s *sidecar
}

// Begin implements [fence.Gate].
func (w waitNotifier) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	if messages, on := w.s.opts.Rabbit.(*rabbit.Server); on {
		defer messages.TrackHeldRequest()()
	}
	return w.Gate.Begin(ctx, ref, commits)
}

// Acquire implements [fence.LeasePool].
func (w waitNotifier) Acquire(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	if messages, on := w.s.opts.Rabbit.(*rabbit.Server); on {
		defer messages.TrackHeldRequest()()
	}
	return w.s.opts.Jobs.Acquire(ctx, r)
}

// awaitMessages makes a document write wait for the messages that the worker published earlier
// under the same leases. It covers only messages published without publisher confirms, and waits
// until it is known whether each of them arrived.
func (w waitNotifier) awaitMessages(ctx context.Context, leases []leaseclient.Ref) (waited bool, err error) {
	if messages, on := w.s.opts.Rabbit.(*rabbit.Server); on {
		defer messages.TrackHeldRequest()()
		return messages.AwaitFireAndForget(ctx, leases)
	}
	return false, nil
}
