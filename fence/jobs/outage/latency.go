package outage

import "time"

// slowReport is how much extra latency a call to the lease store must have to indicate an outage.
const slowReport = 500 * time.Millisecond

// slowRetention is how long the lease store still counts as slow after its last slow reply.
const slowRetention = 30 * time.Second

// Latency distinguishes a lease store that is consistently slow from one that stalled once. It
// measures the calls in which a sidecar reports its waiting jobs to the store.
//
// Latency isn't safe for concurrent use. The caller supplies all times, as durations since boot.
type Latency struct {
	// firstSlow and lastSlow are the times of the first and last reply in the current series of
	// slow replies.
	firstSlow, lastSlow time.Duration
	// usual is the latency to expect while the store is consistently slow. It is the highest
	// latency among the slow calls that were sent after firstSlow. A single stall leaves it at
	// zero, because the calls that follow a stall are fast again.
	usual time.Duration
}

// Record records the latency of a call to the lease store that started at sent and completed at
// now.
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

// OutageThreshold returns the latency at which a call indicates an outage of the lease store. The
// threshold is higher while the store is consistently slow.
func (l *Latency) OutageThreshold(now time.Duration) time.Duration {
	if now > l.lastSlow+slowRetention {
		return slowReport
	}
	return slowReport + 2*l.usual
}
