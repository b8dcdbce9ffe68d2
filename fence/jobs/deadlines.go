package jobs

import (
	"slices"
	"sort"
	"time"
)

// When a job finishes, the timeouts of all jobs that the worker received after it start over, and
// every periodic check enforces the timeouts. A worker can have thousands of jobs, so both
// operations avoid per-job work:
//
//   - A timeout restart is recorded once, and each job applies it lazily when its timeout is next
//     read.
//   - The periodic check skips a job until the earliest time at which it could time out.

// deadlineRestart records that the timeouts of a range of jobs started over, with a new deadline.
// It applies to the jobs that were at the worker at that moment, but only if their sequence number
// (job.entry) is greater than the after field.
type deadlineRestart struct {
	after    uint64
	deadline time.Duration
	// number is the restart's sequence number within the table.
	number uint64
}

// deadlineRestarts holds the timeout restarts that some jobs may not have applied yet.
type deadlineRestarts struct {
	// pending lists the restarts, sorted by their after field. That is also the order of their
	// sequence numbers, because a new restart replaces every earlier restart whose jobs it fully
	// covers.
	pending []deadlineRestart
	count   uint64
}

// firstFrom returns the index of the first pending restart that doesn't apply to the job with the
// given entry number.
func (r *deadlineRestarts) firstFrom(entry uint64) int {
	return sort.Search(len(r.pending), func(i int) bool { return r.pending[i].after >= entry })
}

func (r *deadlineRestarts) add(after uint64, deadline time.Duration) {
	r.count++
	r.pending = append(r.pending[:r.firstFrom(after)], deadlineRestart{after, deadline, r.count})
}

// attemptChecks is the state that the periodic check needs to monitor the timeout and the lease of
// a job at the worker.
type attemptChecks struct {
	// checkAt is the time, on the boot clock, until which the periodic check skips the job. The job
	// is checked earlier if leaseLost is closed.
	checkAt   time.Duration
	leaseLost <-chan struct{}
	// restartsApplied is the sequence number of the latest timeout restart that has been applied to
	// the job.
	restartsApplied uint64
}

// applyRestarts updates the deadline of a job at the worker with any timeout restarts recorded
// since the last call. Call it before reading or changing the elapsed time in j.limit. t.mu must be
// held.
func (j *job) applyRestarts() {
	r := &j.t.restarts
	if j.state != atWorker || j.restartsApplied == r.count {
		return
	}
	if i := r.firstFrom(j.entry) - 1; i >= 0 && r.pending[i].number > j.restartsApplied {
		j.limit.Restart(r.pending[i].deadline)
	}
	j.restartsApplied = r.count
}

// restartLaterDeadlines restarts the timeouts of the jobs that were delivered after j, because they
// may have been waiting behind j in the client's prefetch buffer. Each job's new timeout is the
// longest of the timeout argument, its own timeout, the timeouts of the jobs ahead of it, and the
// [timelimit.Limit.OwnTimeout] of any job at the worker.
func (j *job) restartLaterDeadlines(timeout time.Duration) {
	t, delivered := j.t, j.t.byState[atWorker]
	if j.state < atWorker || len(delivered) == 0 {
		return
	}
	// If j is stale, it is no longer in the list of delivered jobs, so treat every job at the
	// worker as later than j.
	var after uint64
	if j.state == atWorker {
		after = j.entry
	}
	// Jobs that share a lease with a timed-out job lose that lease too, so their timeouts aren't
	// restarted.
	var sameLease []*job
	if j.limit.Exceeded() {
		sameLease = t.byLease[j.ref.LeaseID]
	}
	for _, o := range sameLease {
		o.applyRestarts()
	}
	now := t.now()
	timeout = t.ownTimeouts.longest(timeout)
	t.restarts.add(after, now+timeout)
	for _, o := range t.inheriting {
		if o != j && o.limit.Timeout() > timeout {
			timeout = o.limit.Timeout()
			t.restarts.add(max(after, o.entry-1), now+timeout)
		}
	}
	for _, o := range sameLease {
		o.restartsApplied = t.restarts.count
	}
	if len(t.restarts.pending) > 2*len(delivered) {
		for _, o := range delivered {
			o.applyRestarts()
		}
		t.restarts.pending = t.restarts.pending[:0]
	}
}

// checkAttempts enforces the timeouts of the jobs at the worker, and marks jobs that have lost
// their leases as stale. passed is the time since the previous check. t.mu must be held.
func (t *Table) checkAttempts(now, passed time.Duration) {
	draining := t.draining()
	isDue := func(j *job) bool {
		select {
		case <-j.leaseLost:
			return true
		default:
			return now >= j.checkAt || draining
		}
	}
	first := slices.IndexFunc(t.byState[atWorker], isDue)
	if first < 0 {
		return
	}
	for _, j := range slices.Clone(t.byState[atWorker][first:]) {
		if isDue(j) {
			j.applyRestarts()
			j.countWaiterTime(now, passed)
			j.expireIfDue(now)
			j.checkLeaseLoss()
			j.checkAt = j.nextCheckAt(now, draining)
		}
	}
}

// nextCheckAt returns the earliest time at which j, which has just been checked, could time out.
// Any event that starts the yield_after countdown must reset j.checkAt.
func (j *job) nextCheckAt(now time.Duration, draining bool) time.Duration {
	deadline, isDue := j.limit.Due(now)
	mayHaveWaiter := j.hasRemoteWaiter || len(j.key.jobs) > 1 || draining
	switch {
	case isDue, mayHaveWaiter && j.limit.MayYield():
		return atNextCheck
	case j.limit.Hard():
		// A timeout restart can make the deadline earlier, but it always leaves the job at least
		// its own full timeout.
		return min(deadline, now+j.limit.Timeout())
	default:
		return never
	}
}
