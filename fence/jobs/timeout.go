package jobs

import (
	"maps"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// A job may sit in the client's prefetch buffer until the jobs ahead of it have finished. Its
// timeout therefore restarts whenever an earlier job finishes, and its lease is acquired with a
// lifetime that allows for this. Only the first job that times out restarts the other jobs'
// timeouts, so a hung worker loses all of its jobs within twice the timeout.
//
// A restarted timeout uses the longest timeout of any job in the worker. A hung job with an
// extended timeout therefore also extends the job timeout for other keys in that worker.
//
// If a worker stops its timed-out attempts, each of them restarts the timeouts. The sidecar can't
// see which jobs have started, so without this, healthy jobs in the buffer of a single-threaded
// worker would run twice.

// timeoutReportWait is the longest time that a timed-out job keeps its lease while the timeout is
// being reported to the store.
const timeoutReportWait = time.Second

// timeoutCounts maps each timeout value to the number of jobs at the worker that have that timeout.
type timeoutCounts map[time.Duration]int

func (h timeoutCounts) count(timeout time.Duration, n int) {
	if timeout == 0 {
		return
	}
	if h[timeout] += n; h[timeout] == 0 {
		delete(h, timeout)
	}
}

// longest returns the longest timeout in h, or own if that is longer. A job needs this much time
// because it may wait behind any other job in the client's prefetch buffer.
func (h timeoutCounts) longest(own time.Duration) time.Duration {
	for timeout := range h {
		own = max(own, timeout)
	}
	return own
}

// expireIfDue releases the lease of a job at the worker if the job has timed out. It first reports
// the timeout to the store, so that the retry gets a longer timeout on whichever replica runs it.
// t.mu must be held.
func (j *job) expireIfDue(now time.Duration) {
	t := j.t
	since, due := j.limit.Due(now)
	if !due || !t.opts.Pool.EndsOnJobTimeout(j.ref.LeaseID) {
		return
	}
	// Only a repeated timeout is worth reporting. A single timeout is normal for a long job, whose
	// retry gets three times as long.
	isRepeated := j.limit.IsRetry() && !j.limit.Exceeded()
	if atDeadline := j.limit.MarkExceeded(); atDeadline {
		// Restart the other jobs' timeouts now, because jobs in the prefetch buffer can have the
		// same deadline as j.
		j.restartDeadlinesIfFirstStale()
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

// extendTimeoutIfLongRunning is called when j's channel closes. Under yield_after, an attempt may
// run past its timeout while nobody waits for its key. If j did so, its retry gets a longer
// timeout. Otherwise a worker that sends no heartbeats during a job would lose its connection on
// every attempt. t.mu must be held.
func (j *job) extendTimeoutIfLongRunning() {
	j.applyRestarts()
	if j.state == atWorker && j.limit.RunsLong(j.t.now()) {
		j.limit.Extend()
		j.markRequeued()
	}
}

// ExceededTimeout returns a description of the timeout that the job under the given lease exceeded,
// or "" if that job hasn't timed out.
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

// If a queue's rule sets yield_after, a job's time counts only while someone is waiting for its
// key. The regular job timeout then applies only if [Options].HardLimit is set.
//
//   - A waiter is a job in any sidecar, or a client that repeats a refused lease request within a
//     minute. Jobs that are still in their queue aren't waiters, and neither are clients of
//     StarIntel's lease service.
//   - The table polls the store for waiters every 0.5 to 10 seconds, so each wait can be miscounted
//     by that much. A failed poll counts as having found no waiter.
//   - Time is counted separately for each job in the client's prefetch buffer. A job without
//     yield_after keeps its deadline even if it is stuck behind a long job.
//   - The worker may miss heartbeats only for the length of the job timeout, because a frozen
//     worker must eventually lose its connection. Without a job timeout, the limit is the longer of
//     10 minutes and yield_after. The same time limits the wait for a stale attempt whose channel
//     has closed.
//   - While the worker is waiting to be restarted, all of its jobs count as having a waiter; see
//     countWaiterTime.

const (
	// queriesPerLimit is how many times the table polls the store for waiters during one
	// yield_after period.
	queriesPerLimit = 20
	// minQueryPause and maxQueryPause bound the interval between polls for waiters. A job that
	// finishes within that interval causes no poll.
	minQueryPause = 500 * time.Millisecond
	maxQueryPause = 10 * time.Second
)

// waiterQuery is the state of the table's periodic query for clients that are waiting for the keys
// of running jobs.
type waiterQuery struct {
	running bool
	// began is when the latest query started, on the boot clock.
	began time.Duration
	// notBefore is the earliest time at which the next query could be due, on the boot clock.
	notBefore time.Duration
}

// mayYield reports whether j, a job at the worker, can lose its lease under yield_after if someone
// waits for its key.
func (j *job) mayYield() bool {
	return j.limit.MayYield() && j.t.opts.Pool.EndsOnJobTimeout(j.ref.LeaseID)
}

// hasWaitingJob reports whether any job in this sidecar is waiting for the key's lease.
func (k *keyState) hasWaitingJob() bool {
	return slices.ContainsFunc(k.jobs, func(j *job) bool { return j.state < ready && (!j.requeued || j.deferred != nil) })
}

// countWaiterTime counts the time since the last check toward j's yield_after limit, if someone is
// waiting for j's key. t.mu must be held.
func (j *job) countWaiterTime(now, passed time.Duration) {
	// A worker that is due for a restart receives no new jobs until its current jobs finish. Its
	// whole queue is then effectively waiting for j.
	wanted := (j.hasRemoteWaiter || j.key.hasWaitingJob() || j.t.draining()) && j.mayYield()
	// Cap the counted time, because it is unknown whether anyone was waiting while this process was
	// suspended.
	j.limit.CountWait(now, min(passed, suspendThreshold, now-j.since), wanted)
}

// queryPause returns the interval at which the store is polled to see whether anyone is waiting for
// j's key.
func (j *job) queryPause() time.Duration {
	return min(max(j.limit.YieldAfter()/queriesPerLimit, minQueryPause), maxQueryPause)
}

// isWaiterQueryDue reports whether it is time to ask the store if anyone is waiting for the keys of
// running jobs. It scans the jobs only about once per minQueryPause, because a newly delivered job
// can't need a query any sooner. t.mu must be held.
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

// queryWaiters asks the store, in the background, whether anyone is waiting for the keys of
// long-running jobs under yield_after. It does nothing if no query is due. t.mu must be held.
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
