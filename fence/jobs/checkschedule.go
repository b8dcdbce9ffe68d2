package jobs

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/sorted"
)

// Special deadline values, which mean "at the next periodic check" and "never" instead of a time on
// the boot clock.
const (
	atNextCheck time.Duration = math.MinInt64
	never       time.Duration = math.MaxInt64
)

func byDeadline(a, b *keyState) int {
	return cmp.Or(cmp.Compare(a.deadline, b.deadline), cmp.Compare(a.number, b.number))
}

// checkSchedule tracks when the periodic check must visit each key.
type checkSchedule struct {
	// next lists the keys that the next check must visit. later lists the other keys that have a
	// deadline, earliest first.
	next, later []*keyState
}

// schedule sets the time at which the periodic check must visit k. It does nothing if k is already
// scheduled for the next check.
func (a *checkSchedule) schedule(k *keyState, deadline time.Duration) {
	if k.deadline == atNextCheck {
		return
	}
	if k.deadline != never {
		a.later = sorted.Delete(a.later, k, byDeadline)
	}
	k.deadline = deadline
	if deadline == atNextCheck {
		a.next = append(a.next, k)
	} else if deadline != never {
		a.later = sorted.Insert(a.later, k, byDeadline)
	}
}

// takeDue removes the keys that are due for a check from the schedule, and returns them.
func (a *checkSchedule) takeDue(now time.Duration) []*keyState {
	for len(a.later) > 0 && a.later[0].deadline <= now {
		a.schedule(a.later[0], atNextCheck)
	}
	due := a.next
	a.next = nil
	for _, k := range due {
		k.deadline = never
	}
	return due
}

// nextDeadline returns when the key must next be checked, assuming that none of its jobs changes.
//
// A key that has a position in the store is visited by every check, because the position can become
// invalid without any event, for example when the sidecar turns passive. There are at most about
// maxPositions such keys.
func (k *keyState) nextDeadline() time.Duration {
	if w := &k.reporter; !w.idle() || w.caughtUp != 0 || len(w.ofCancelledConsumers)+len(k.markerUnrequested) > 0 {
		return atNextCheck
	}
	if len(k.jobs)+len(k.retries) == 0 {
		return k.retainedUntil()
	}
	deadline := never
	for _, r := range k.retries {
		deadline = min(deadline, r.notBefore+retryRetention)
	}
	return deadline
}

// checkKeys is the per-key part of the periodic check. It reports waiting jobs to the store, wakes
// jobs whose backoff has elapsed or that should poll for a cancel request, and deletes idle keys.
// t.mu must be held.
func (t *Table) checkKeys(now time.Duration) {
	due := t.schedule.takeDue(now)
	t.positions = 0
	for _, k := range due {
		if k.reporter.running || !k.reporter.reported.IsZero() {
			t.positions++
		}
	}
	if len(due) > maxRefreshes {
		// There may be too many keys to refresh all their positions in this check, so start with
		// the most overdue.
		slices.SortFunc(due, func(a, b *keyState) int { return cmp.Compare(a.reporter.next, b.reporter.next) })
	}
	t.markWaitingJobs(now)
	t.reportNewPositions()
	for _, j := range t.blocked {
		if j.waitReason == whyRetryBackoff && now >= j.notBefore() {
			j.signal()
		}
		if j.waitReason == whyAttemptStopping && !j.awaitsStop() {
			j.signal()
		}
		if j.isCancelPollDue(now) {
			j.signal()
		}
	}
	for _, k := range due {
		t.checkKey(k, now)
	}
}

// markWaitingJobs sets the waited flag on new jobs that didn't get their leases promptly. The
// sidecar can then report those jobs to the store, so that later jobs on other replicas wait for
// them.
func (t *Table) markWaitingJobs(now time.Duration) {
	for _, j := range slices.Clone(t.fresh) {
		timeout := checkEvery
		if j.state == acquiring {
			timeout = slowGrant
		}
		j.waited = j.waited || now >= j.since+timeout
		j.relist()
	}
}

// reportNewPositions starts reporting more keys to the store until maxPositions is reached,
// beginning with the keys whose jobs have waited longest.
func (t *Table) reportNewPositions() {
	if t.opts.Pool.Passive() {
		return
	}
	for _, all := range [][]*job{t.firstWaiting, t.byState[acquiring], t.byState[ready], t.byState[atWorker], t.byState[stale]} {
		for _, j := range all {
			if t.positions >= maxPositions {
				return
			}
			// Skip keys whose last report failed. checkKey retries those reports in the order in
			// which they become due.
			if (j.state < atWorker || j.expiredInOutage) && j.key.reporter.err == nil {
				t.startReport(j.key)
			}
		}
	}
}

// checkKey does the periodic work for one key, and then either schedules the key's next check or
// deletes the key if it is idle.
func (t *Table) checkKey(k *keyState, now time.Duration) {
	if k.reporter.caughtUp != 0 && now >= k.reporter.caughtUp {
		k.reporter.caughtUp = 0
		k.wake()
	}
	k.pruneRetries(now)
	t.checkHolder(k, now)
	if !k.canDelete(now) {
		t.startReport(k)
		t.schedule.schedule(k, k.nextDeadline())
		return
	}
	k.reporter.release(len(k.reporter.retainedLeases))
	// A late call on a finished job can reschedule a key that was already deleted. The identity may
	// have a new keyState by then, which must not be deleted.
	if t.keys[k.id] == k {
		delete(t.keys, k.id)
	}
}
