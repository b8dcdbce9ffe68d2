package jobs

import (
	"maps"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// A job may wait in the client's buffer until the jobs before it have ended. So its time limit starts again whenever an
// earlier job ends, and its lease is acquired with a lifetime that allows for that. Only the first job that times out
// restarts the others' limits, so a worker that hangs loses all of its jobs within twice the limit.
//
// A limit starts again with the longest limit in that worker. So a job that hangs lifts the hard limit of other targets there.
//
// A worker that cancels its timed-out jobs restarts the limits each time. The sidecar does not see which jobs have started, and
// healthy jobs in the buffer of a worker with one thread would otherwise run twice.

// timeoutReportWait is how long the lease of a timed-out job is kept at most, while the timeout is reported to the store.
const timeoutReportWait = time.Second

// timeoutCounts counts the jobs in hand by their time limits.
type timeoutCounts map[time.Duration]int

func (h timeoutCounts) count(timeout time.Duration, n int) {
	if timeout == 0 {
		return
	}
	if h[timeout] += n; h[timeout] == 0 {
		delete(h, timeout)
	}
}

// longest returns the longest among these limits and a job's own. In the client's buffer, that job may wait behind any other.
func (h timeoutCounts) longest(own time.Duration) time.Duration {
	for timeout := range h {
		own = max(own, timeout)
	}
	return own
}

// expireIfDue ends the lease of a job in hand that has exceeded its time limit. The timeout is reported to the store first, so
// that the next run gets more time at any replica. t.mu must be held.
func (j *job) expireIfDue(now time.Duration) {
	t := j.t
	since, due := j.limit.Due(now)
	if !due || !t.opts.Pool.EndsOnJobTimeout(j.ref.LeaseID) {
		return
	}
	// A single timeout is normal for a long job, whose retry gets three times as long.
	isRepeated := j.limit.IsRetry() && !j.limit.Exceeded()
	if atDeadline := j.limit.MarkExceeded(); atDeadline {
		j.restartDeadlinesIfFirstStale() // the jobs in the buffer can have the same deadline
	}
	if isRepeated {
		t.alerts.RecordRepeatedTimeout(alerts.TimedOutJob{Label: j.label(), TargetID: j.key.id.TargetID, Limit: j.limit.DescribeOverrun()})
	}
	j.markRequeued()
	if len(j.key.reporter.markers) == 0 || now >= since+timeoutReportWait {
		t.opts.Pool.ReleaseOnTimeout(j.ref.LeaseID)
	}
}

// WithinTimeout implements [Job].
func (j *job) WithinTimeout() bool {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.applyRestarts()
	return j.state == atWorker && !j.limit.RunsLong(j.t.now()) && j.t.opts.Pool.EndsOnJobTimeout(j.ref.LeaseID)
}

// extendTimeoutIfLongRunning gives the next run more time if the channel of a long run ends. A worker that sends no heartbeats during a job
// would otherwise lose its connection in every run. t.mu must be held.
func (j *job) extendTimeoutIfLongRunning() {
	j.applyRestarts()
	if j.state == atWorker && j.limit.RunsLong(j.t.now()) {
		j.limit.Extend()
		j.markRequeued()
	}
}

// ExceededTimeout describes the time limit that the job of a lease has exceeded, or returns "" if it has not.
func (t *Table) ExceededTimeout(ref leaseclient.Ref) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range t.jobsOf(ref.Identity) {
		if j.ref.LeaseID == ref.LeaseID && j.limit.Exceeded() {
			return j.limit.DescribeOverrun()
		}
	}
	return ""
}

// Under a rule with yield_after, only the time counts during which somebody waits for the job's target. The deadline
// then ends a run only if [Options].HardLimit is set.
//
//   - A waiter is a job in any sidecar, or a caller that repeats a refused acquisition within a minute. A job that is still in
//     its queue is none. Neither is a caller at StarIntel's lease service.
//   - The table asks the store for waiters every 0.5 to 10 s, so the count can be wrong by that much for each wait. A query
//     that fails shows no waiter.
//   - Each job in the client's buffer has its own count. A job without yield_after keeps its deadline behind a long job.
//   - The worker may miss heartbeats only for the longer of both limits, since a frozen worker must lose its connection.
//     That time also bounds the wait for a lost job whose channel has closed.
//   - While the worker waits for its restart, each of its jobs in hand counts as having a waiter; see countWaiterTime.

const (
	// queriesPerLimit is how often the store is asked for waiters during the time of yield_after.
	queriesPerLimit = 20
	// minQueryPause and maxQueryPause bound the pause between two such queries. A shorter job causes none.
	minQueryPause = 500 * time.Millisecond
	maxQueryPause = 10 * time.Second
)

// waiterQuery is the state of a table's queries for waiters.
type waiterQuery struct {
	running bool
	// began is the boot time of the latest query.
	began time.Duration
	// notBefore is a boot time until which no query can become due.
	notBefore time.Duration
}

// mayYield reports whether waiters can end the run of a job in hand.
func (j *job) mayYield() bool {
	return j.limit.MayYield() && j.t.opts.Pool.EndsOnJobTimeout(j.ref.LeaseID)
}

// hasWaitingJob reports whether a job of this table needs the target's lease.
func (k *keyState) hasWaitingJob() bool {
	return slices.ContainsFunc(k.jobs, func(j *job) bool { return j.state < ready && (!j.requeued || j.deferred != nil) })
}

// countWaiterTime adds the time since the last check to a job in hand, if anybody waits for its target. t.mu must be held.
func (j *job) countWaiterTime(now, passed time.Duration) {
	// A worker that is to be restarted gets no job until its jobs in hand have ended, so its whole queue waits for them.
	wanted := (j.hasRemoteWaiter || j.key.hasWaitingJob() || j.t.draining()) && j.mayYield()
	// Nothing is known about waiters during a pause of this process.
	j.limit.CountWait(now, min(passed, suspendThreshold, now-j.since), wanted)
}

// queryPause returns the time between two queries for the waiters of a job at the worker.
func (j *job) queryPause() time.Duration {
	return min(max(j.limit.YieldAfter()/queriesPerLimit, minQueryPause), maxQueryPause)
}

// isWaiterQueryDue reports whether a job needs a query for waiters. It reads the jobs only about
// once in minQueryPause, because no new job can need a query sooner. t.mu must be held.
func (t *Table) isWaiterQueryDue(now time.Duration) bool {
	q := &t.query
	if t.opts.HasWaiters == nil || q.running || now < q.notBefore {
		return false
	}
	q.notBefore = now + minQueryPause
	for _, j := range t.byState[atWorker] {
		if due := max(j.since, q.began) + j.queryPause(); due < q.notBefore && j.mayYield() {
			if q.notBefore = due; due <= now {
				return true
			}
		}
	}
	return false
}

// queryWaiters starts a query for the targets of the longer jobs in hand, if one is due. t.mu must be held.
func (t *Table) queryWaiters(now time.Duration) {
	if !t.isWaiterQueryDue(now) {
		return
	}
	leases := map[leaseclient.Identity]string{}
	for _, j := range t.byState[atWorker] {
		if now >= j.since+j.queryPause() && j.mayYield() {
			leases[j.key.id] = j.ref.LeaseID
		}
	}
	t.query = waiterQuery{running: true, began: now}
	t.reports.Go(func() {
		wanted := t.opts.HasWaiters(t.ctx, slices.Collect(maps.Keys(leases)))
		t.mu.Lock()
		defer t.mu.Unlock()
		t.query.running = false
		for _, j := range t.byState[atWorker] {
			j.hasRemoteWaiter = wanted[j.key.id] && leases[j.key.id] == j.ref.LeaseID
			if j.hasRemoteWaiter {
				j.checkAt = atNextCheck
			}
		}
	})
}
