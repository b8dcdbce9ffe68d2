package jobs

import "slices"

// With FENCERIDER_CONCURRENCY, a job waits in the sidecar without a lease until its worker has a
// free thread. If such a job kept its position in the order across sidecars, its key would sit idle
// until then. The job therefore lets others overtake it: its position isn't reported to the store,
// and a free key goes to the oldest job whose worker can start it.

// busyRequestsPerThread limits how long a job can be overtaken by jobs on other replicas. Once the
// job's lease requests have found the key busy busyRequestsPerThread × [Request.Concurrency] times,
// the job starts reporting its position.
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
	// The key's holder can't see a job whose position isn't reported. Under yield_after, a hung
	// attempt would then keep its lease for as long as this worker is busy, so report the job once
	// it has waited that long.
	if limit := j.Decision.YieldAfter; limit > 0 && j.t.now() >= j.since+limit {
		return false
	}
	// Await is called for a job only while its worker has a free thread. Even then, the job's
	// position needs reporting only after it has found its key busy, because until then the lease
	// request itself carries the position.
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
