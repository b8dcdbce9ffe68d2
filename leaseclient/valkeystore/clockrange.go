package valkeystore

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// tokensPerMilli is how many fencing tokens the range of the clock gains in a millisecond; see scripts/lib/clock.lua.
const tokensPerMilli = 1000

// clockHistoryPrefix begins the history of a reservation that the clock has made.
const clockHistoryPrefix = "clock:"

// usesClock reports whether the server's clock takes the place of a registry. StarIntel cannot count to the clock's
// range. A volatile server promises nothing, and its low tokens let a database move from development to production.
func (s *Store) usesClock() bool {
	return s.opts.Registry == nil && s.starIntel == nil && !s.sharedWithStarIntel.Load() && !s.opts.AllowVolatile
}

// reservesByClock reports whether this client continues by itself after a restart, in the range of the clock.
func (s *Store) reservesByClock() bool { return s.opts.TrustHistory && s.usesClock() }

// reserveByClock is [Store.reserve] without a registry. After a restart it has the other shards follow at once,
// because sidecars of earlier releases respect a floor, but raise none.
func (s *Store) reserveByClock(ctx context.Context, l *layout, shard int) error {
	raised, err := s.raiseFloor(ctx, shard)
	if !raised || !s.raisingOthers.CompareAndSwap(false, true) {
		return err
	}
	s.running.Go(func() {
		defer s.raisingOthers.Store(false)
		for other := range l.shards {
			if other != shard {
				_, _ = s.raiseFloor(s.ctx, other) // an unreachable shard is left to its next grant
			}
		}
	})
	return nil
}

// raiseFloor runs scripts/clock.lua, and reports whether the shard's floor has risen.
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
		err := fmt.Errorf("%w: it is behind the creation or the last recovery of the namespace", ErrClock)
		s.alert(c, err)
		return false, err
	case outcome == "behind":
		s.alert(c, errBehindTokens(shard))
	case setBack > clockSlack:
		s.alert(c, fmt.Errorf("%w: it was set back by %v, and the fencing tokens of shard %d continue from the later time",
			ErrClock, setBack.Round(time.Second), shard))
	case outcome == "again":
		s.alertHealed(c, "shard %d was behind the fencing tokens that this process has had", shard)
	}
	return true, nil
}

// errBehindTokens is the alert for a shard whose floor has risen without the clock.
func errBehindTokens(shard int) error {
	return fmt.Errorf("%w: it is behind the fencing tokens of shard %d, which continue above the highest known one; "+
		"a token can repeat if the store has lost an earlier restart", ErrClock, shard)
}

// highestGranted returns the highest token that this client has received from a shard.
func (s *Store) highestGranted(shard int) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokensOf(shard).highest
}
