package jobs

import "slices"

// With FENCERIDER_CONCURRENCY, a job waits in the sidecar without a lease until its worker has a
// free thread. If such a job kept its position in the order across sidecars, its key would be idle
// until then. So the job gives way: its position is not reported to the store, and a free key goes
// to the oldest job whose worker can start it.

// busyRequestsPerThread limits how long a job can be overtaken. A job stops giving way once this
// many of its lease requests, multiplied by [Request.Concurrency], have found the key busy.
const busyRequestsPerThread = 16

// mayBeOvertaken reports whether later jobs of the key may overtake j at other replicas. It is always
// false if [Request.Concurrency] is zero.
func (j *job) mayBeOvertaken() bool {
	if j.busyRequests >= busyRequestsPerThread*j.Concurrency {
		return false
	}
	// A retry must run before the jobs that were published after it.
	if j.Redelivered || j.ran {
		return false
	}
	// The holder of the key cannot see a job that gives way. Under yield_after, a hung attempt would
	// then keep its lease for as long as this worker is busy.
	if limit := j.Decision.YieldAfter; limit > 0 && j.t.now() >= j.since+limit {
		return false
	}
	// A job is awaited only while its worker has a free thread. It needs a position only after it
	// has found its key busy, because its lease request carries the position until then.
	return !j.awaited || j.busyRequests == 0
}

// waitsForThread reports whether [Request.Concurrency] keeps j from requesting its lease. atWorker
// is the number of unacknowledged jobs that the worker has on j's channel.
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
