package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/timelimit"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxStreak is how long jobs may hold a target without a gap, before it is left free for [fence.YieldPause]. Callers that
	// take no turns can acquire the lease then: clients of the lease API, writes, and sidecars of earlier releases.
	maxStreak = time.Second
	// keyRetention is how long a target without jobs is remembered.
	keyRetention = time.Second
)

// keyState has the jobs of one identity. The table's lock guards it.
type keyState struct {
	id leaseclient.Identity
	// deadline is the boot time at which the agenda has the target. number orders the targets of one deadline.
	deadline time.Duration
	number   uint64
	keyLists
	reporter waitReporter
	deferred deferredJobs
	limits   timelimit.KeyLimits
	// streakEnds is the boot time at which the target is next left free. freed is when a job last released the lease.
	streakEnds, releasedAt time.Duration
	// holderChecked is the boot time of the latest query of [Table.checkHolder].
	holderChecked time.Duration
	// notBefore is the earliest boot time at which a job may request the target's lease.
	notBefore time.Duration
	// retries has the records of jobs that run again, by message digest. So a record survives a requeue and redelivery.
	retries map[string]retryState
}

// inUse reports whether another job of the target blocks j: one that has or is acquiring a lease that j cannot share, or an
// earlier one that is still to start.
// Only jobs of one channel share a lease. So two channels never have jobs of one target at once, even with per_target: many.
func (k *keyState) inUse(j *job) bool {
	joins := false
	for _, o := range k.active {
		if o.state > waiting && o.state < stale {
			if o.Channel != j.Channel || j.Decision.OnePerKey {
				return true
			}
			joins = true
		}
	}
	return !joins && k.hasEarlier(j)
}

// hasEarlier reports whether a job that was delivered before j is still to start.
func (k *keyState) hasEarlier(j *job) bool {
	for _, o := range k.byPosition {
		if !o.before(j) {
			break
		}
		if j.waitsFor(o) {
			return true
		}
	}
	return slices.ContainsFunc(k.active, j.waitsFor) || slices.ContainsFunc(k.markerUnrequested, j.waitsFor)
}

// waitsFor reports whether another job of the target is still to start, and may have been delivered before j.
func (j *job) waitsFor(o *job) bool {
	if o == j || o.waitReason == whyStaleAttempt || o.waitReason == whyRevoked || o.countsAsRequeued() {
		return false
	}
	// The jobs of a stream have no digest, and so no place in the order.
	placed := j.Digest != "" && o.blocksLaterJobs()
	waits := o.state == waiting && (o.awaited || placed)
	toStart := waits || o.state == stale && placed
	return toStart && (o.before(j) || o.positionUnknown())
}

// fairnessPause returns how long j must leave its key free before it requests the lease; see maxStreak. It
// may start a new streak.
func (j *job) fairnessPause(now time.Duration) time.Duration {
	k := j.key
	if slices.ContainsFunc(k.active, func(o *job) bool { return o.state == ready || o.state == atWorker }) {
		return 0
	}
	left := k.releasedAt + fence.YieldPause - now
	// Under FENCERIDER_CONCURRENCY, the streak continues until the store refuses another caller. This
	// is not the default, because a caller that tries only once would almost never find the key free.
	if left > 0 && (now < k.streakEnds || j.Concurrency > 0 && j.t.opts.Pool.Uncontested(k.id)) {
		return 0
	}
	k.streakEnds = now + maxStreak
	return left
}

// retainedUntil returns the boot time until which the table keeps a target without jobs.
func (k *keyState) retainedUntil() time.Duration {
	return max(k.releasedAt+keyRetention, k.notBefore, k.limits.RetainUntil())
}

// canDelete reports whether the table can delete the record of a target.
func (k *keyState) canDelete(now time.Duration) bool {
	if len(k.jobs)+len(k.retries) > 0 || k.reporter.running || now <= k.retainedUntil() {
		return false
	}
	return k.reporter.idle() || now > max(k.releasedAt, k.reporter.replied)+reportRetryTimeout
}

// wake wakes the awaited jobs of a target. t.mu must be held.
func (k *keyState) wake() {
	for _, j := range k.active {
		j.signal()
	}
}
