package fence

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Limits and delays for the sweeper.
const (
	// sweepPage is how many locks the sweeper lists per store call, and sweepLocks limits how many
	// locks it visits in one round.
	sweepPage  = 100
	sweepLocks = 10_000
	// sweepBackoff and sweepBackoffMax are the initial and maximum delay before the sweeper retries
	// a lock that it failed to settle.
	sweepBackoff    = 2 * time.Second
	sweepBackoffMax = time.Minute
	// maxSweepFailures limits how many locks the sweeper tracks a backoff for.
	maxSweepFailures = 10_000
)

// sweeper periodically settles the open commits of locks that nobody acquires again. Every sidecar
// runs a sweeper, and claims prevent two sweepers from working on the same lock.
type sweeper struct {
	c *Coordinator
	// failures holds the backoff state of each lock whose settlement has failed, by lock key.
	failures map[string]sweepFailure
	// resume holds, for each shard that the previous round didn't finish, the cursor at which the
	// next round continues.
	resume map[int]leaseclient.UnsettledCursor
}

// sweepFailure is the backoff state of a lock that the sweeper failed to settle. next is the
// earliest time for a retry, on the boot clock.
type sweepFailure struct {
	backoff retry.Backoff
	next    time.Duration
}

// sweep runs a sweeper round every SweepInterval until ctx is done.
func sweep(ctx context.Context, c *Coordinator) {
	if c.opts.SweepInterval < 0 || gateOff {
		<-ctx.Done()
		return
	}
	s := &sweeper{c: c, failures: make(map[string]sweepFailure), resume: make(map[int]leaseclient.UnsettledCursor)}
	// Use Backoff for its jitter, so that sidecars that started together don't sweep at the same
	// time.
	backoff := retry.Backoff{First: c.opts.SweepInterval, Max: c.opts.SweepInterval}
	for backoff.Wait(ctx) {
		s.round(ctx)
	}
}

// round sweeps every shard once. It visits all unsettled locks of a shard rather than only the
// oldest, because the oldest locks may be exactly those that can't be settled.
func (s *sweeper) round(ctx context.Context) {
	shards, err := s.c.opts.Log.Shards(ctx)
	if err != nil {
		s.report(ctx, err)
		return
	}
	// Start at a random shard, so that concurrent sweepers are less likely to compete for the same
	// locks.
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

// sweepShard sweeps up to limit unsettled locks of one shard, page by page, and returns how many
// locks it visited.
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

// report passes err to the Failed hook, unless the sweeper is shutting down.
func (s *sweeper) report(ctx context.Context, err error) {
	if ctx.Err() == nil {
		s.c.reportFailure("sweep", err)
	}
}

// sweepLock settles one lock's commits until there is nothing left to claim or a step fails. It
// skips a lock that is backing off after an earlier failure.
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
			// Either the lock is settled or another process is finishing its commits. The next
			// round will check again.
			delete(s.failures, key)
		}
		return err != nil || len(claimed.Entries) == 0
	})
}

// postpone schedules the next attempt to settle a lock after a failure, with exponential backoff.
func (s *sweeper) postpone(key string) {
	if len(s.failures) >= maxSweepFailures {
		clear(s.failures)
	}
	f := s.failures[key]
	f.backoff.First, f.backoff.Max = sweepBackoff, sweepBackoffMax
	f.next = s.c.opts.Clock.Boot() + f.backoff.Next()
	s.failures[key] = f
}
