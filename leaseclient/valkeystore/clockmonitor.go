package valkeystore

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// ErrClock is wrapped by the error of an operation that was refused because the Valkey server's
// clock jumped or stalled. Lease expiry depends on that clock, so nothing is granted until it has
// run steadily again for five seconds.
var ErrClock = errors.New("the lease store's clock is unreliable")

// Tolerances for the server's clock.
const (
	// clockSlack is the largest jump in the server's clock that is tolerated.
	clockSlack = time.Second
	// clockDrift is the tolerated long-term difference in speed between the server's clock and the
	// local clock. A clock that is being corrected can briefly drift faster, which clockSlack
	// allows for.
	clockDrift = 1e-3
	// clockSteady is how long the clock must run steadily after a jump before
	// it is trusted again.
	clockSteady = 5 * time.Second
)

// clockMonitor detects jumps and stalls in the Valkey server's clock by comparing it with the local
// boot clock. The server reads its clock after a call is sent and before the reply is received, so
// each reply gives a range for the offset between the two clocks. If the server's clock is steady,
// the ranges of successive replies overlap. Store.mu guards a clockMonitor.
type clockMonitor struct {
	// known is set once the first reply has been observed. lo and hi are the lower and upper bounds
	// on the offset between the server's clock and the boot clock, as of boot clock time at.
	known  bool
	lo, hi time.Duration
	at     time.Duration
	// slack is how much of the clockSlack allowance for clock jumps is left. Small jumps use it up,
	// and it refills at the rate clockDrift.
	slack time.Duration
	// unsteady is set while the server's clock isn't trusted. since is the boot clock time at which
	// the last jump was detected.
	unsteady bool
	since    time.Duration
	// latest is the highest server time seen in any reply. firstOffset is the offset between the
	// server's clock and the boot clock at the first reply.
	latest      leaseclient.StoreTime
	firstOffset time.Duration
	// anchor is the reference point for converting job delivery times between the local clock and
	// the server's clock.
	anchor clockAnchor
}

// observe records one reading of the server's clock, taken between the boot clock times sent and
// received. It returns an error if the server's clock has jumped or stalled since the previous
// reading.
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
		gap, what = lo-wideHi, "ahead of"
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
	return fmt.Errorf("%w: it is %v %s the expected time; check time synchronization on the Valkey host",
		ErrClock, gap.Round(time.Millisecond), what)
}

// observe records the server time from a reply, and returns an error if the server's clock has
// jumped or stalled.
func (s *Store) observe(now leaseclient.StoreTime, sent, received time.Duration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seenTime, s.seenBoot = now, received
	return s.time.observe(now, sent, received)
}

// latestTime returns the latest time seen on the server's clock, discounting any forward jumps.
// Fencing tokens can be derived from this time, and a clock that was temporarily ahead must not
// inflate them permanently.
func (s *Store) latestTime() leaseclient.StoreTime {
	s.mu.Lock()
	defer s.mu.Unlock()
	steady := leaseclient.StoreTime((s.time.firstOffset + s.opts.Clock.Boot()).Milliseconds())
	return max(0, min(s.time.latest, steady))
}

// clockUnsteady reports whether the server's clock has recently jumped or stalled, and is therefore
// not trusted.
func (s *Store) clockUnsteady() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.time.unsteady
}

// storeDeadline converts a caller's deadline to the Valkey server's clock. The result may be early
// by the network delay of one reply, but is never late.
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
