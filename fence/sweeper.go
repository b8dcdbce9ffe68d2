package fence

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Bounds of the sweeper.
const (
	// sweepPage is how many locks are listed at a time, and sweepLocks bounds
	// the locks of one round.
	sweepPage  = 100
	sweepLocks = 10_000
	// sweepBackoff and sweepBackoffMax space attempts at a lock that failed.
	sweepBackoff    = 2 * time.Second
	sweepBackoffMax = time.Minute
	// maxSweepFailures bounds the locks whose failures are remembered.
	maxSweepFailures = 10_000
)

// sweeper settles the open commits of locks that nobody acquires again. Every
// sidecar sweeps, and claims keep two of them from working on the same lock.
type sweeper struct {
	c *Coordinator
	// failures has the backoff of each lock whose settlement has failed.
	failures map[string]sweepFailure
	// resume has the cursor at which the next round continues, for each shard
	// that the last round did not finish.
	resume map[int]leaseclient.UnsettledCursor
}

// sweepFailure is when a lock may be tried again, on the boot clock.
type sweepFailure struct {
	backoff retry.Backoff
	next    time.Duration
}

// sweep makes rounds until ctx ends.
func sweep(ctx context.Context, c *Coordinator) {
	if c.opts.SweepInterval < 0 || gateOff {
		<-ctx.Done()
		return
	}
	s := &sweeper{c: c, failures: make(map[string]sweepFailure), resume: make(map[int]leaseclient.UnsettledCursor)}
	// The jitter keeps sidecars that were started together apart.
	backoff := retry.Backoff{First: c.opts.SweepInterval, Max: c.opts.SweepInterval}
	for backoff.Wait(ctx) {
		s.round(ctx)
	}
}

// round visits every shard once. It visits all locks of a shard, because those
// that have waited longest may be the ones that cannot be settled.
func (s *sweeper) round(ctx context.Context) {
	shards, err := s.c.opts.Log.Shards(ctx)
	if err != nil {
		s.report(ctx, err)
		return
	}
	// A random start keeps several sweepers out of each other's way.
	start, left, seen := rand.N(shards), sweepLocks, 0
	for i := range shards {
		n, err := s.sweepShard(ctx, (start+i)%shards, left)
		if err != nil {
			s.report(ctx, err)
			return
		}
		seen += n
		if left -= n; left <= 0 || ctx.Err() != nil {
			return
		}
	}
	if s.c.opts.Events.Swept != nil {
		s.c.opts.Events.Swept(seen)
	}
}

// sweepShard sweeps up to limit locks of one shard, page by page, and returns how
// many it saw.
func (s *sweeper) sweepShard(ctx context.Context, shard, limit int) (int, error) {
	var end leaseclient.UnsettledCursor
	at, seen := s.resume[shard], 0
	for {
		keys, next, err := s.c.opts.Log.Unsettled(ctx, shard, at, min(sweepPage, limit-seen))
		if err != nil {
			return seen, err
		}
		for _, key := range keys {
			if ctx.Err() != nil {
				return seen, nil
			}
			s.sweepLock(ctx, key)
		}
		seen += len(keys)
		if next == end {
			delete(s.resume, shard)
			return seen, nil
		}
		s.resume[shard], at = next, next
		if seen >= limit {
			return seen, nil
		}
	}
}

// report reports a failure, unless the sweeper is shutting down.
func (s *sweeper) report(ctx context.Context, err error) {
	if ctx.Err() == nil {
		s.c.reportFailure("sweep", err)
	}
}

// sweepLock settles one lock until it is done or a step fails.
func (s *sweeper) sweepLock(ctx context.Context, key string) {
	s.c.waits.refresh(key)
	now := s.c.opts.Clock.Boot()
	if f, ok := s.failures[key]; ok && now < f.next {
		return
	}
	work := s.c.newSettler(leaseclient.Identity{}, leaseclient.ClaimRequest{LockKey: key, Mode: leaseclient.ClaimSweep})
	defer work.unclaim()
	work.run(ctx, func(claimed *leaseclient.Claimed, _ []leaseclient.Outcome, err error) bool {
		if err != nil {
			if !errors.Is(err, errNoReplayer) {
				s.report(ctx, err)
			}
			s.postpone(key)
		} else if len(claimed.Entries) == 0 {
			// The lock is settled, or somebody else settles it. The next round looks again.
			delete(s.failures, key)
		}
		return err != nil || len(claimed.Entries) == 0
	})
}

// postpone spaces the attempts at a lock that cannot be settled now.
func (s *sweeper) postpone(key string) {
	if len(s.failures) >= maxSweepFailures {
		clear(s.failures)
	}
	f := s.failures[key]
	f.backoff.First, f.backoff.Max = sweepBackoff, sweepBackoffMax
	f.next = s.c.opts.Clock.Boot() + f.backoff.Next()
	s.failures[key] = f
}
