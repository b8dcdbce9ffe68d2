package child

import (
	"context"

	"github.com/starintel/fencerider/proxy/api"
)

// RunSubprocess runs a command as part of a job, and returns its exit status as [Run] does.
// Cancelling ctx indicates that the job has lost its lease. The command is then stopped, or not
// started at all, and the returned error wraps [ErrLeaseLost].
//
// RunSubprocess reports nothing to the sidecar, because the job may have other work besides this
// command. As with a worker, SIGTERM and SIGINT start the grace period, and any processes that the
// command leaves behind are killed.
func RunSubprocess(ctx context.Context, o Options) (int, error) {
	if ctx.Err() != nil {
		return 0, ErrLeaseLost
	}
	p, err := start(o, api.Lease{})
	if err != nil {
		return 0, err
	}
	defer p.reclaimTerminal()
	return p.watch(ctx, o, &stream{}, api.Lease{})
}
