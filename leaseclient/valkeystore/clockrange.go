package valkeystore

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// tokensPerMilli is how far clock-based fencing tokens advance per millisecond of server time; see
// scripts/lib/clock.lua.
const tokensPerMilli = 1000

// clockHistoryPrefix is the prefix of a token reservation's History field when the reservation is
// based on the server's clock instead of the registry.
const clockHistoryPrefix = "clock:"

// usesClock reports whether the server's clock, rather than a registry, keeps fencing tokens
// increasing after data loss. Clock-based tokens are very large, so they aren't used in two cases:
//
//   - The namespace is shared with StarIntel, which can't handle such large tokens.
//   - AllowVolatile is set. A volatile server offers no guarantees anyway, and small tokens let a
//     database move from development to production.
func (s *Store) usesClock() bool {
	return s.opts.Registry == nil && s.starIntel == nil && !s.sharedWithStarIntel.Load() && !s.opts.AllowVolatile
}

// reservesByClock reports whether this client automatically resumes after a Valkey restart, using
// fencing tokens derived from the server's clock.
func (s *Store) reservesByClock() bool { return s.opts.TrustHistory && s.usesClock() }

// reserveByClock is the counterpart of [Store.reserve] for a store without a registry. It raises
// the shard's token floor (the value that all new fencing tokens must exceed), based on the
// server's clock. If the floor changed, it also raises the other shards' floors in the background.
// That helps older sidecars, which respect a floor but never raise it.
func (s *Store) reserveByClock(ctx context.Context, l *layout, shard int) error {
	raised, err := s.raiseFloor(ctx, shard)
	if !raised || !s.raisingOthers.CompareAndSwap(false, true) {
		return err
	}
	s.running.Go(func() {
		defer s.raisingOthers.Store(false)
		for other := range l.shards {
			if other != shard {
				_, _ = s.raiseFloor(s.ctx, other) // If a shard is unreachable, its next grant raises its floor.
			}
		}
	})
	return nil
}

// raiseFloor runs scripts/clock.lua. If Valkey may have lost data, that script makes the shard's
// future fencing tokens start above a value derived from the server's clock. raiseFloor reports
// whether that lower bound was raised.
func (s *Store) raiseFloor(ctx context.Context, shard int) (raised bool, err error) {
	c := call{op: "reserve", script: scripts.clock, shard: shard, success: "reserved"}
	var seenTime leaseclient.StoreTime
	c.args = func(*layout, int) []string {
		seenTime = s.latestTime()
		s.mu.Lock()
		defer s.mu.Unlock()
		t := s.tokensOf(shard)
		return []string{strconv.FormatInt(int64(seenTime), 10), strconv.FormatUint(t.highest, 10), t.history, strconv.FormatUint(t.grants, 10)}
	}
	a, err := s.do(ctx, c)
	if err != nil {
		return false, err
	}
	switch outcome, setBack := a.first(), seenTime.Sub(a.now); {
	case outcome == "before" || outcome == "first":
		return false, nil
	case outcome == "refused":
		err := fmt.Errorf("%w: it shows a time before the namespace was created or last recovered; "+
			"correct the clock on the Valkey host", ErrClock)
		s.alert(c, err)
		return false, err
	case outcome == "behind":
		s.alert(c, errBehindTokens(shard))
	case setBack > clockSlack:
		s.alert(c, fmt.Errorf("%w: it was set back by %v; shard %d derives its new fencing tokens from the time before that change",
			ErrClock, setBack.Round(time.Second), shard))
	case outcome == "again":
		s.alertHealed(c, "shard %d lost track of fencing tokens that it had already granted to this process", shard)
	}
	return true, nil
}

// errBehindTokens returns the alert error for a shard whose clock-based fencing tokens are ahead of
// the server's clock. The starting point for new tokens then had to be estimated from the highest
// known token.
func errBehindTokens(shard int) error {
	return fmt.Errorf("%w: it is behind the clock-based fencing tokens of shard %d, "+
		"so new tokens start above the highest known token; "+
		"a token could be issued twice if Valkey also lost the record of an earlier restart", ErrClock, shard)
}

// highestGranted returns the highest token that this client has received from a shard.
func (s *Store) highestGranted(shard int) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokensOf(shard).highest
}
