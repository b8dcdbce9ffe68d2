package dispatch

import (
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
)

const (
	// maxBlockedKeyJobs is how many extra jobs a consumer can hold while stale attempts (attempts
	// that lost their leases but may still be running) block their keys. This lets jobs with other
	// keys continue to run. The allowance is in addition to the normal look-ahead, but
	// [MaxWaitingBytes] still applies. If look-ahead is disabled, the queue stalls once the blocked
	// jobs fill the prefetch.
	maxBlockedKeyJobs = 1_000
	// holdTimePerBlockedJob delays the requeue of jobs that a stale attempt is blocking. The delay
	// grows by this much for each additional blocked job. Requeueing many jobs is expensive,
	// because the sidecar has to fetch them all again before it reaches jobs with other keys.
	holdTimePerBlockedJob = 100 * time.Millisecond
)

// keyBlocked reports whether a stale attempt (one that lost its lease but may still be running) is
// blocking the delivery. It returns false if another replica is known to be running jobs with the
// same key.
func (a *Arrival) keyBlocked() bool { return errors.Is(a.cause, jobs.ErrKeyStalled) }

// recordBlockedCounts saves, for each source, how many of its held jobs are currently blocked by
// stale attempts.
func (h *held) recordBlockedCounts() {
	for _, from := range h.sources {
		from.blockedJobs = from.held.keyBlocked
	}
}

// maxLookAhead returns the maximum number of jobs that the source may hold beyond the worker's
// prefetch.
func (from *source) maxLookAhead() int {
	if from.lookAhead == 0 {
		return 0
	}
	return from.lookAhead + min(from.blockedJobs, maxBlockedKeyJobs)
}

// extraHoldTime returns how much longer than usual to hold a delivery before requeueing it. It is
// zero unless the delivery's key is blocked by a stale attempt.
func (a *Arrival) extraHoldTime() time.Duration {
	if !a.keyBlocked() {
		return 0
	}
	return time.Duration(a.from.blockedJobs-1) * holdTimePerBlockedJob
}

// requeueForOtherReplica immediately requeues the jobs of keys that another replica should run.
// That is the case if:
//
//   - An operator has revoked the key's lease in this sidecar.
//   - A stale attempt blocks the key here, and the other replica is already running jobs with that
//     key.
//
// A queue serves its consumers round-robin, so a job that is requeued right away goes to another
// consumer if one can take it. Redelivered jobs are skipped, so no job is passed on twice.
func (s *Dispatcher) requeueForOtherReplica(ch *Channel) {
	var keys []keyQueueID
	for _, a := range ch.held.withRequeueHint {
		hasFirstDelivery := a.keyQueue != keyQueueID{} && a.keyBacklog.size > len(a.keyBacklog.redelivered)
		if hasFirstDelivery && errors.Is(a.cause, jobs.ErrNeedsOtherReplica) && !a.from.get && !a.from.stream {
			keys = append(keys, a.keyQueue)
		}
	}
	going := slices.DeleteFunc(ch.held.deliveriesOf(keys...), func(a *Arrival) bool { return a.redelivered })
	ch.held.toRequeue = append(ch.held.toRequeue, s.takeAndAbandon(ch, going)...)
}
