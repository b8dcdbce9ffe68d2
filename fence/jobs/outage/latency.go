package outage

import "time"

// slowReport is how much longer than usual a report takes in an outage.
const slowReport = 500 * time.Millisecond

// slowRetention is how long the store counts as slow after a slow reply.
const slowRetention = 30 * time.Second

// Latency tracks the latency of turn reports, to tell a lease store that is always slow from one that stalled once.
// It has no lock, and all times are boot times from the caller.
type Latency struct {
	// firstSlow and lastSlow are the times of the first and the latest of a series of slow replies.
	firstSlow, lastSlow time.Duration
	// usual is the highest latency of a slow report that was sent after firstSlow. It stays zero after a single stall,
	// because later reports are fast again.
	usual time.Duration
}

// Record records the latency of one report.
func (l *Latency) Record(sent, now time.Duration) {
	took := now - sent
	if took < slowReport {
		if l.usual == 0 && sent >= l.firstSlow {
			*l = Latency{}
		}
		return
	}
	if l.lastSlow == 0 || now > l.lastSlow+slowRetention {
		*l = Latency{firstSlow: now}
	}
	if sent >= l.firstSlow {
		l.usual = max(l.usual, took)
	}
	l.lastSlow = now
}

// OutageThreshold returns the latency from which a report counts as an outage of the store.
func (l *Latency) OutageThreshold(now time.Duration) time.Duration {
	if now > l.lastSlow+slowRetention {
		return slowReport
	}
	return slowReport + 2*l.usual
}
