package proxy

import (
	"context"
	"time"
)

// releaseFlushTimeout is how long a shutdown waits for pending lease releases to be written to the
// registry. It is half of Docker's default stop timeout.
const releaseFlushTimeout = 5 * time.Second

// Releases tracks lease releases that the lease store has accepted but that haven't been written to
// the registry yet. The registry is the CouchDB database that protects against data loss in the
// store.
//
// A release waits up to one second for the registry, and then continues in the background. Releases
// can be pending for up to 100,000 locks. A shutdown logs a warning if any are still pending.
type Releases interface {
	// UntoldReleases returns the number of locks with a release that hasn't been written to the
	// registry yet.
	UntoldReleases() int
	// FinishReleases blocks until all pending releases have been written to the registry.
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
