package jobs

import "time"

// A waiting job sleeps until a change that may unblock it. Some changes concern all waiting jobs,
// as does every change while the worker has a stale attempt. When a channel with thousands of jobs
// closes, each of those jobs is such a change. Waking thousands of waiting jobs each time would keep
// the table's lock busy for minutes, so these wake-ups are combined.

const (
	// maxWokenAtOnce is the number of waiting jobs up to which every change wakes them immediately.
	maxWokenAtOnce = 256
	// wakePausePerJob sets the shortest time between two wake-ups of more jobs: 1 s for 5,000 jobs.
	wakePausePerJob = 200 * time.Microsecond
)

// wakeUps is the state of the combined wake-ups.
type wakeUps struct {
	// postponed is set if a change has not woken all jobs yet. next is the earliest boot time for that.
	postponed bool
	next      time.Duration
}

// wake wakes the waiting jobs that j may block, or all waiting jobs. j may be nil if all is set.
// t.mu must be held.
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

// wakeAll wakes all waiting jobs but one, which may be nil. It returns false if it has postponed
// that to a later check. t.mu must be held.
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

// wakePostponed makes up for a postponed wake-up, once it is due. t.mu must be held.
func (t *Table) wakePostponed() {
	if t.wakeUps.postponed && t.wakeAll(nil) {
		t.wakeUps.postponed = false
	}
}
