package jobs

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/sorted"
)

// Deadlines of a target that are no boot times.
const (
	atNextCheck time.Duration = math.MinInt64
	never       time.Duration = math.MaxInt64
)

func byDeadline(a, b *keyState) int {
	return cmp.Or(cmp.Compare(a.deadline, b.deadline), cmp.Compare(a.number, b.number))
}

// checkSchedule has the targets that a periodic check must look at.
type checkSchedule struct {
	// next has the targets for the next check. later has the others that have a deadline, the earliest first.
	next, later []*keyState
}

// schedule sets the deadline of a target, unless the next check looks at that target anyway.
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

// takeDue removes and returns the targets whose deadlines have come.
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

// nextDeadline returns when a target must be checked if none of its jobs changes. A place in the store can end without an
// event, as when the sidecar becomes passive. So each check looks at such targets, of which there are about maxPositions.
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

// checkKeys reports waiting jobs to the store, wakes jobs whose pause has ended or whose poll for a cancellation is
// due, and removes idle targets. t.mu must be held.
func (t *Table) checkKeys(now time.Duration) {
	due := t.schedule.takeDue(now)
	t.positions = 0
	for _, k := range due {
		if k.reporter.running || !k.reporter.reported.IsZero() {
			t.positions++
		}
	}
	if len(due) > maxRefreshes {
		// Not all of these may be refreshed in this check, so the most overdue ones go first.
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

// markWaitingJobs marks the jobs that have not got their leases at once.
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

// reportNewPositions reports further targets while there is room for their places, the targets with the oldest waiting jobs first.
func (t *Table) reportNewPositions() {
	if t.opts.Pool.Passive() {
		return
	}
	for _, all := range [][]*job{t.firstWaiting, t.byState[acquiring], t.byState[ready], t.byState[atWorker], t.byState[stale]} {
		for _, j := range all {
			if t.positions >= maxPositions {
				return
			}
			// A failed report is retried by checkKey, in the order of the retries' times.
			if (j.state < atWorker || j.expiredInOutage) && j.key.reporter.err == nil {
				t.startReport(j.key)
			}
		}
	}
}

// checkKey does what is due for a target, and sets its next deadline.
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
	// The late call of an ended job can put a deleted target on the agenda. Its identity may have a new record by then.
	if t.keys[k.id] == k {
		delete(t.keys, k.id)
	}
}
