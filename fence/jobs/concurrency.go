package jobs

import "slices"

// With FENCERIDER_CONCURRENCY, a job waits in the sidecar without a lease until its worker has a
// free thread. If such a job kept its position in the order across sidecars, its key would sit idle
// until then. The job therefore lets others overtake it: its position isn't reported to the store,
// and a free key goes to the oldest job whose worker can start it.

// busyRequestsPerThread limits how long jobs on other replicas can overtake a job. The job counts
// how often its lease requests find the key busy. When that count reaches busyRequestsPerThread ×
// [Request.Concurrency], the job reports its position to the store, and later jobs wait for it.
const busyRequestsPerThread = 16

// mayBeOvertaken reports whether later jobs with the same key may overtake j on other replicas. It
// is always false if [Request.Concurrency] is zero.
func (j *job) mayBeOvertaken() bool {
	if j.busyRequests >= busyRequestsPerThread*j.Concurrency {
		return false
	}
	// A retry must run before the jobs that were published after it.
	if j.Redelivered || j.ran {
		return false
	}
	// Under yield_after, the key's holder only times out if it sees someone waiting, and it can't
	// see a job that isn't reported to the store. A hung holder would keep its lease for as long as
	// this worker is busy. So report the job once it has waited for the yield_after time.
	if limit := j.limit.Rule().YieldAfter; limit > 0 && j.t.now() >= j.since+limit {
		return false
	}
	// Don't report the job unless Await is in progress, which means that its worker has a free
	// thread. Even then, wait until the job has found its key busy. Until that point, the lease
	// request itself tells the store the job's position.
	return !j.awaited || j.busyRequests == 0
}

// waitsForThread reports whether j can't request its lease yet because the worker has reached
// [Request.Concurrency]. unacked is the number of unacknowledged jobs that the worker has on j's
// channel.
func (j *job) waitsForThread(unacked int) bool {
	if j.Concurrency == 0 || unacked < j.Concurrency || j.state != waiting {
		return false
	}
	requested := slices.ContainsFunc(j.key.active, func(o *job) bool { return o.awaited })
	return !requested && (j.waitReason == whyQueued || j.waitReason == whyKeyBusy)
}

// jobsAtWorker counts the worker's unacknowledged jobs for each channel. t.mu must be held.
func (t *Table) jobsAtWorker() map[uint64]int {
	counts := map[uint64]int{}
	for _, j := range t.byState[atWorker] {
		counts[j.Channel]++
	}
	return counts
}
