package jobs

import (
	"slices"
	"sort"
	"time"
)

// The end of a job restarts the time limits of all jobs that the worker received after it, and every
// periodic check enforces the limits. A worker can have thousands of jobs, so neither does its work
// for each of them:
//
//   - A restart is recorded once. A job applies it when its limit is next read.
//   - A check skips a job until the earliest time at which its limit can be exceeded.

// deadlineRestart gives a new deadline to the jobs that were at the worker when it was recorded, and
// whose entry is greater than after.
type deadlineRestart struct {
	after    uint64
	deadline time.Duration
	// number counts the restarts of a table.
	number uint64
}

// deadlineRestarts has the restarts that some job may not have applied yet.
type deadlineRestarts struct {
	// pending is sorted by both after and number, because a restart replaces the earlier ones that
	// cover no other jobs.
	pending []deadlineRestart
	count   uint64
}

// firstFrom returns the index of the first restart that spares the job with the given entry.
func (r *deadlineRestarts) firstFrom(entry uint64) int {
	return sort.Search(len(r.pending), func(i int) bool { return r.pending[i].after >= entry })
}

func (r *deadlineRestarts) add(after uint64, deadline time.Duration) {
	r.count++
	r.pending = append(r.pending[:r.firstFrom(after)], deadlineRestart{after, deadline, r.count})
}

// attemptChecks is what the table needs to check the time limit and the lease of a job at the worker.
type attemptChecks struct {
	// checkAt is the boot time until which the periodic check skips the job, unless leaseLost is closed.
	checkAt   time.Duration
	leaseLost <-chan struct{}
	// restartsApplied is the number of the latest restart that the job's limit reflects.
	restartsApplied uint64
}

// applyRestarts brings the deadline of a job at the worker up to date. Call it before reading or
// changing the progress of j.limit. t.mu must be held.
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

// restartLaterDeadlines restarts the time limit of the jobs that were handed out after j. They may
// have waited for j in the client's buffer. Each gets the longest of these limits: the given one, its
// own, those of the jobs ahead of it, and [timelimit.Limit.OwnTimeout] of any job at the worker.
func (j *job) restartLaterDeadlines(timeout time.Duration) {
	t, delivered := j.t, j.t.byState[atWorker]
	if j.state < atWorker || len(delivered) == 0 {
		return
	}
	// A stale attempt is not in the list, so all jobs at the worker count as later.
	var after uint64
	if j.state == atWorker {
		after = j.entry
	}
	// The jobs that share the lease of a timed-out job end with it, so they keep their deadlines.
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

// checkAttempts enforces the time limits of the jobs at the worker, and notices the loss of their
// leases. passed is the time since the last check. t.mu must be held.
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

// nextCheckAt returns the earliest time at which a job that was just checked can exceed its limit.
// An event that starts the count for yield_after must reset j.checkAt.
func (j *job) nextCheckAt(now time.Duration, draining bool) time.Duration {
	deadline, isDue := j.limit.Due(now)
	mayHaveWaiter := j.hasRemoteWaiter || len(j.key.jobs) > 1 || draining
	switch {
	case isDue, mayHaveWaiter && j.limit.MayYield():
		return atNextCheck
	case j.limit.Hard():
		// A restart can move the deadline forward, but leaves the job at least its own limit.
		return min(deadline, now+j.limit.Timeout())
	default:
		return never
	}
}
