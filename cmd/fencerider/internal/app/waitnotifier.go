package app

import (
	"context"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit"
)

// waitNotifier is the gate and the pool of the CouchDB adapter. It tells the RabbitMQ adapter of each wait of a document,
// during which the worker may send no heartbeat.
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

// awaitMessages lets documents wait for the earlier messages of their leases that have no confirm.
func (w waitNotifier) awaitMessages(ctx context.Context, leases []leaseclient.Ref) (waited bool, err error) {
	if messages, on := w.s.opts.Rabbit.(*rabbit.Server); on {
		defer messages.TrackHeldRequest()()
		return messages.AwaitFireAndForget(ctx, leases)
	}
	return false, nil
}
