package valkeystore

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// ErrClock is wrapped by the error of an operation that was refused because the
// server's clock has jumped or stood still. Leases are granted by that clock, so
// nothing is granted until it has run steadily again for a while.
var ErrClock = errors.New("clock of the lease store is not steady")

// Tolerances for the server's clock.
const (
	// clockSlack is the largest tolerated jump of the clock.
	clockSlack = time.Second
	// clockDrift is the tolerated long-term difference in speed between the
	// server's clock and ours. A clock that is being corrected drifts more for
	// a while, which clockSlack covers.
	clockDrift = 1e-3
	// clockSteady is how long the clock must run steadily after a jump before
	// it is trusted again.
	clockSteady = 5 * time.Second
)

// clockMonitor compares the server's clock with the boot clock. The time in a
// reply was read between sending and receiving, so each reply bounds the offset
// of the two clocks. The bounds of successive replies must overlap. Store.mu
// guards it.
type clockMonitor struct {
	// known is set after the first reply. lo and hi bound the offset of the
	// clocks as of the boot time at.
	known  bool
	lo, hi time.Duration
	at     time.Duration
	// slack is the unused part of clockSlack. It is refilled at the rate
	// clockDrift.
	slack time.Duration
	// unsteady is set while the server's clock is not trusted. since is the
	// boot time of its last jump.
	unsteady bool
	since    time.Duration
	// latest is the latest time in any reply, and firstOffset the offset of the clocks at the first one.
	latest      leaseclient.StoreTime
	firstOffset time.Duration
	// anchor converts the times of deliveries.
	anchor clockAnchor
}

// observe takes one reading. It returns an error if the server's clock has
// jumped or stood still since the previous one.
func (k *clockMonitor) observe(now leaseclient.StoreTime, sent, received time.Duration) error {
	t := time.Duration(now) * time.Millisecond
	lo, hi := t-received, t+time.Millisecond-sent
	if !k.known {
		*k = clockMonitor{known: true, lo: lo, hi: hi, at: received, slack: clockSlack, latest: now, firstOffset: lo}
		return nil
	}
	k.latest = max(k.latest, now)
	elapsed := max(0, received-k.at)
	drift := time.Duration(float64(elapsed) * clockDrift)
	k.slack = min(clockSlack, k.slack+drift)
	wideLo, wideHi := k.lo-drift, k.hi+drift
	var gap time.Duration
	var what string
	switch {
	case lo > wideHi:
		gap, what = lo-wideHi, "ahead"
	case hi < wideLo:
		gap, what = wideLo-hi, "behind"
	}
	k.at = max(k.at, received)
	if gap == 0 {
		k.lo, k.hi = max(lo, wideLo), min(hi, wideHi)
		if k.unsteady && received-k.since >= clockSteady {
			k.unsteady = false
		}
		return nil
	}
	k.lo, k.hi = lo, hi
	if gap <= k.slack {
		k.slack -= gap
		return nil
	}
	k.unsteady, k.since, k.slack = true, received, clockSlack
	return fmt.Errorf("%w: it is %v %s of where it should be", ErrClock, gap.Round(time.Millisecond), what)
}

// observe records the server's time from a reply, and returns an error if the
// server's clock has jumped or stood still.
func (s *Store) observe(now leaseclient.StoreTime, sent, received time.Duration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seenTime, s.seenBoot = now, received
	return s.time.observe(now, sent, received)
}

// latestTime returns the latest time that the server's clock has shown, without its jumps ahead: a clock
// that was ahead for a while must not leave its mark on the fencing tokens.
func (s *Store) latestTime() leaseclient.StoreTime {
	s.mu.Lock()
	defer s.mu.Unlock()
	steady := leaseclient.StoreTime((s.time.firstOffset + s.opts.Clock.Boot()).Milliseconds())
	return max(0, min(s.time.latest, steady))
}

// clockUnsteady reports whether the server's clock is not to be trusted.
func (s *Store) clockUnsteady() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.time.unsteady
}

// storeDeadline converts a caller's deadline to the store's clock. The result
// may be early by the transit time of a reply, but is never late.
func (s *Store) storeDeadline(deadline time.Time) string {
	if deadline.IsZero() {
		return strconv.FormatInt(leaseclient.MaxToken, 10)
	}
	boot := s.opts.Clock.Boot() + time.Until(deadline)
	s.mu.Lock()
	defer s.mu.Unlock()
	at := s.seenTime.Add(boot - s.seenBoot)
	return strconv.FormatInt(max(0, min(int64(at), leaseclient.MaxToken)), 10)
}
