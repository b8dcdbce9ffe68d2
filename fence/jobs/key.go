package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/timelimit"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxStreak is how long this sidecar's jobs may hold a key back to back. The sidecar then
	// leaves the key free for [fence.YieldPause]. Some clients don't queue up with the jobs, and
	// would starve without that pause: lease API clients, standalone writes, and sidecars of
	// earlier releases.
	maxStreak = time.Second
	// keyRetention is how long the table keeps the state of a key that has no jobs left.
	keyRetention = time.Second
)

// keyState holds the jobs and scheduling state of one key. It is guarded by the table's mutex.
type keyState struct {
	id leaseclient.Identity
	// deadline is when the periodic check must next visit this key, on the boot clock. number
	// breaks ties between keys with the same deadline.
	deadline time.Duration
	number   uint64
	keyLists
	reporter waitReporter
	deferred deferredJobs
	limits   timelimit.KeyLimits
	// streakEnds is when the key must next be left free for other clients; see maxStreak.
	// releasedAt is when a job last released the key's lease. Both are on the boot clock.
	streakEnds, releasedAt time.Duration
	// holderChecked is when [Table.checkHolder] last queried the store for this key, on the boot
	// clock.
	holderChecked time.Duration
	// notBefore is the earliest time at which a job may request the key's lease, on the boot clock.
	notBefore time.Duration
	// retries holds the retry state of the key's jobs. It is indexed by message digest, so that the
	// state survives a requeue and redelivery.
	retries map[string]retryState
}

// inUse reports whether another job with the same key blocks j. A job blocks j if it holds or is
// acquiring a lease that j can't share, or if it is earlier than j and hasn't started yet.
//
// Only jobs on the same channel can share a lease. Two channels therefore never run jobs for the
// same key at once, even under "per_target: many".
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

// hasEarlier reports whether a job for this key that was delivered before j has yet to start. A
// requeued or deferred job counts only until the store has its requeue marker.
func (k *keyState) hasEarlier(j *job) bool {
	if j.Digest != "" && k.reporter.hasUnsentMarkerBefore(j.Since) {
		return true
	}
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

// waitsFor reports whether j must wait for o, another job with the same key, because o has yet to
// start and may have been delivered before j.
func (j *job) waitsFor(o *job) bool {
	if o == j || o.waitReason == whyStaleAttempt || o.waitReason == whyRevoked || o.countsAsRequeued() {
		return false
	}
	// Jobs from a RabbitMQ stream have no digest, so they have no position in the key's order.
	placed := j.Digest != "" && o.blocksLaterJobs()
	waits := o.state == waiting && (o.awaited || placed)
	toStart := waits || o.state == stale && placed
	return toStart && (o.before(j) || o.positionUnknown())
}

// fairnessPause returns how long j must leave its key free before requesting the lease, so that
// other clients don't starve; see maxStreak. If the current streak of consecutive jobs is over,
// fairnessPause starts a new one.
func (j *job) fairnessPause(now time.Duration) time.Duration {
	k := j.key
	if slices.ContainsFunc(k.active, func(o *job) bool { return o.state == ready || o.state == atWorker }) {
		return 0
	}
	left := k.releasedAt + fence.YieldPause - now
	// Under FENCERIDER_CONCURRENCY, pause only if the store has recently refused the key to another
	// client. Without that setting the sidecar always pauses, because a client that tries only once
	// would otherwise almost never find the key free.
	if left > 0 && (now < k.streakEnds || j.Concurrency > 0 && j.t.opts.Pool.Uncontested(k.id)) {
		return 0
	}
	k.streakEnds = now + maxStreak
	return left
}

// retainedUntil returns the time, on the boot clock, until which the table keeps this key's state
// even if it has no jobs.
func (k *keyState) retainedUntil() time.Duration {
	return max(k.releasedAt+keyRetention, k.notBefore, k.limits.RetainUntil())
}

// canDelete reports whether the key is idle and the table can delete its state.
func (k *keyState) canDelete(now time.Duration) bool {
	if len(k.jobs)+len(k.retries) > 0 || k.reporter.running || now <= k.retainedUntil() {
		return false
	}
	return k.reporter.idle() || now > max(k.releasedAt, k.reporter.replied)+reportRetryTimeout
}

// wake wakes all of the key's jobs that are blocked in Await. t.mu must be held.
func (k *keyState) wake() {
	for _, j := range k.active {
		j.signal()
	}
}
