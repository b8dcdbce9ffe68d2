package proxy

import (
	"context"
	"time"
)

// releaseFlushTimeout is how long a shutdown waits for the registry. It is half of the time that Docker gives a container to stop.
const releaseFlushTimeout = 5 * time.Second

// Releases are the releases that the lease store has accepted and the registry has not taken yet. A release waits up to one
// second for the registry, and then continues in the background. Releases of up to 100,000 locks can wait. A shutdown logs a
// warning if any are left.
type Releases interface {
	// UntoldReleases counts their locks.
	UntoldReleases() int
	// FinishReleases waits until none is left.
	FinishReleases(ctx context.Context) error
}

func (s *Sidecar) pendingReleases() int {
	if s.opts.Releases == nil {
		return 0
	}
	return s.opts.Releases.UntoldReleases()
}

func (s *Sidecar) finishReleases(ctx context.Context) error {
	if s.pendingReleases() == 0 {
		return nil
	}
	return s.opts.Releases.FinishReleases(ctx)
}
