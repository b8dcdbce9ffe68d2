package child

import (
	"context"

	"github.com/starintel/fencerider/proxy/api"
)

// RunSubprocess runs one command of a job, and returns its status like [Run]. The end of ctx means that the job is lost: the command
// is then stopped or does not start, and the error wraps [ErrLeaseLost]. RunSubprocess tells the sidecar nothing, since the job may
// have other work. As for a worker, SIGTERM and SIGINT start the grace period, and the processes that the command leaves are killed.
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
