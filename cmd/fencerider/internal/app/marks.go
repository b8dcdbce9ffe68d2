package app

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit"
)

// awaitMessages lets documents wait for the earlier messages of their leases that have no confirm.
func (s *sidecar) awaitMessages(ctx context.Context, leases []leaseclient.Ref) (waited bool, err error) {
	if messages, on := s.opts.Rabbit.(*rabbit.Server); on {
		return messages.AwaitFireAndForget(ctx, leases)
	}
	return false, nil
}
