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
	if j.state != inHand || j.restartsApplied == r.count {
		return
	}
	if i := r.firstFrom(j.entry) - 1; i >= 0 && r.pending[i].number > j.restartsApplied {
		j.limit.Restart(r.pending[i].deadline)
	}
	j.restartsApplied = r.count
}

// restartLaterDeadlines restarts the time limit of the jobs that were handed out after j. They may
// have waited for j in the client's buffer. Each gets the longest of these limits: the given one, its
// own, those of the jobs ahead of it, and [timelimit.Limit.OwnHold] of any job at the worker.
func (j *job) restartLaterDeadlines(hold time.Duration) {
	t, hands := j.t, j.t.in[inHand]
	if j.state < inHand || len(hands) == 0 {
		return
	}
	// A stale attempt is not in the list, so all jobs at the worker count as later.
	var after uint64
	if j.state == inHand {
		after = j.entry
	}
	// The jobs that share the lease of a timed-out job end with it, so they keep their deadlines.
	var spared []*job
	if j.limit.Exceeded() {
		spared = t.byLease[j.ref.LeaseID]
	}
	for _, o := range spared {
		o.applyRestarts()
	}
	now := t.now()
	hold = t.ownHolds.longest(hold)
	t.restarts.add(after, now+hold)
	for _, o := range t.inheriting {
		if o != j && o.limit.Hold() > hold {
			hold = o.limit.Hold()
			t.restarts.add(max(after, o.entry-1), now+hold)
		}
	}
	for _, o := range spared {
		o.restartsApplied = t.restarts.count
	}
	if len(t.restarts.pending) > 2*len(hands) {
		for _, o := range hands {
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
	first := slices.IndexFunc(t.in[inHand], isDue)
	if first < 0 {
		return
	}
	for _, j := range slices.Clone(t.in[inHand][first:]) {
		if isDue(j) {
			j.applyRestarts()
			j.countDemand(now, passed)
			j.expireIfDue(now)
			j.noticeLoss()
			j.checkAt = j.nextCheckAt(now, draining)
		}
	}
}

// nextCheckAt returns the earliest time at which a job that was just checked can exceed its limit.
// An event that starts the count for yield_after must reset j.checkAt.
func (j *job) nextCheckAt(now time.Duration, draining bool) time.Duration {
	deadline, isDue := j.limit.Due(now)
	mayBeWanted := j.wantedElsewhere || len(j.target.jobs) > 1 || draining
	switch {
	case isDue, mayBeWanted && j.limit.MayYield():
		return nextCheck
	case j.limit.Hard():
		// A restart can move the deadline forward, but leaves the job at least its own limit.
		return min(deadline, now+j.limit.Hold())
	default:
		return never
	}
}
