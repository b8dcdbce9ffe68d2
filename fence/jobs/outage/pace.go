package outage

import "time"

// slowReport is how much longer than usual a report takes in an outage.
const slowReport = 500 * time.Millisecond

// paceMemory is how long the store counts as slow after a slow reply.
const paceMemory = 30 * time.Second

// Pace tracks the latency of turn reports, to tell a lease store that is always slow from one that stalled once.
// It has no lock, and all times are boot times from the caller.
type Pace struct {
	// firstSlow and lastSlow are the times of the first and the latest of a series of slow replies.
	firstSlow, lastSlow time.Duration
	// usual is the highest latency of a slow report that was sent after firstSlow. It stays zero after a single stall,
	// because later reports are fast again.
	usual time.Duration
}

// Note records the latency of one report.
func (p *Pace) Note(sent, now time.Duration) {
	took := now - sent
	if took < slowReport {
		if p.usual == 0 && sent >= p.firstSlow {
			*p = Pace{}
		}
		return
	}
	if p.lastSlow == 0 || now > p.lastSlow+paceMemory {
		*p = Pace{firstSlow: now}
	}
	if sent >= p.firstSlow {
		p.usual = max(p.usual, took)
	}
	p.lastSlow = now
}

// Limit returns the latency from which a report counts as an outage of the store.
func (p *Pace) Limit(now time.Duration) time.Duration {
	if now > p.lastSlow+paceMemory {
		return slowReport
	}
	return slowReport + 2*p.usual
}
