package jobs

import "time"

// A waiting job sleeps until something changes that may unblock it. Some changes affect all waiting
// jobs, and while the worker has a stale attempt, every change does. Closing a channel with
// thousands of jobs causes one such change per job. Waking thousands of waiting jobs for each of
// those changes would keep the table's mutex busy for minutes, so these wake-ups are coalesced.

const (
	// maxWokenAtOnce is the largest number of waiting jobs that are woken immediately on every
	// change. With more jobs than this, wake-ups are coalesced.
	maxWokenAtOnce = 256
	// wakePausePerJob, multiplied by the number of waiting jobs, is the minimum interval between
	// coalesced wake-ups. For 5,000 jobs, that is one second.
	wakePausePerJob = 200 * time.Microsecond
)

// wakeUps is the state used to coalesce wake-ups when many jobs are waiting.
type wakeUps struct {
	// postponed is set if a wake-up of all waiting jobs has been put off. next is the earliest time
	// for the next such wake-up, on the boot clock.
	postponed bool
	next      time.Duration
}

// wake wakes the waiting jobs that j may have been blocking. If all is true, it wakes every waiting
// job, and j may be nil. t.mu must be held.
func (t *Table) wake(j *job, all bool) {
	if all && t.wakeAll(j) || j == nil {
		return
	}
	candidates := t.blocked
	if len(t.exclusiveBlocked) == 0 && len(j.key.active) < len(candidates) {
		candidates = j.key.active
	}
	for _, o := range candidates {
		mayWait := o.listed.blocked && (o.exclusive || o.key == j.key)
		if o != j && mayWait {
			o.signal()
		}
	}
}

// wakeAll wakes every waiting job other than except, which may be nil. It returns false if it
// postponed the wake-up to a later periodic check instead. t.mu must be held.
func (t *Table) wakeAll(except *job) bool {
	if n := len(t.blocked); n > maxWokenAtOnce {
		now := t.now()
		if now < t.wakeUps.next {
			t.wakeUps.postponed = true
			return false
		}
		t.wakeUps.next = now + time.Duration(n)*wakePausePerJob
	}
	for _, o := range t.blocked {
		if o != except {
			o.signal()
		}
	}
	return true
}

// wakePostponed wakes all waiting jobs if an earlier wake-up was postponed and is now due. t.mu
// must be held.
func (t *Table) wakePostponed() {
	if t.wakeUps.postponed && t.wakeAll(nil) {
		t.wakeUps.postponed = false
	}
}
