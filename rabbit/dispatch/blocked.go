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
	// maxPassOns is the delivery count at which a job is no longer requeued for a replica that is
	// running its key. It is half of the lowest safe delivery limit, and raises no job_at_risk alert.
	maxPassOns = 4
	// passOnPause is how long such a job is held after every second requeue.
	passOnPause = 5 * time.Second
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

// servedElsewhere reports whether a stale attempt blocks the delivery's key here, while another
// replica is running jobs with that key.
func (a *Arrival) servedElsewhere() bool {
	return a.state == busy && errors.Is(a.cause, jobs.ErrNeedsOtherReplica) && errors.Is(a.cause, jobs.ErrBlockedByStaleAttempt)
}

// passedOn records a channel's latest requeue of redelivered jobs for another replica.
type passedOn struct {
	at            time.Time
	deliveryCount int
}

// requeueForOtherReplica immediately requeues the jobs of keys that another replica should run.
// That is the case if:
//
//   - An operator has revoked the key's lease in this sidecar.
//   - A stale attempt blocks the key here, and the other replica is already running jobs with that
//     key.
//
// A queue serves its consumers round-robin, so a job that is requeued right away goes to another
// consumer if one can take it. Redelivered jobs are requeued only if mayPassOnAgain allows it.
func (s *Dispatcher) requeueForOtherReplica(ch *Channel) {
	var keys []keyQueueID
	again := make(map[keyQueueID]bool)
	for _, a := range ch.held.withRequeueHint {
		if a.keyQueue == (keyQueueID{}) || !errors.Is(a.cause, jobs.ErrNeedsOtherReplica) || a.from.get || a.from.stream {
			continue
		}
		if now := s.rules.Now(); ch.mayPassOnAgain(a, now) {
			again[a.keyQueue], ch.held.passedOn = true, passedOn{now, a.keyBacklog.highestDeliveryCount()}
		}
		if again[a.keyQueue] || a.keyBacklog.size > len(a.keyBacklog.redelivered) {
			keys = append(keys, a.keyQueue)
		}
	}
	going := slices.DeleteFunc(ch.held.deliveriesOf(keys...), func(a *Arrival) bool { return a.redelivered && !again[a.keyQueue] })
	ch.held.toRequeue = append(ch.held.toRequeue, s.takeAndAbandon(ch, going)...)
}

// mayPassOnAgain reports whether to requeue a key's jobs although the queue has counted a requeue of
// one of them. Requeues come in pairs: the second one follows at once, while it is the other
// consumers' turn. If the jobs still come back, those consumers are probably full, so the next pair
// waits for passOnPause.
func (ch *Channel) mayPassOnAgain(a *Arrival, now time.Time) bool {
	count, last := a.keyBacklog.highestDeliveryCount(), ch.held.passedOn
	if !a.servedElsewhere() || count == 0 || count >= maxPassOns || ch.isOnlyConsumer(a.from) {
		return false
	}
	if count%2 == 0 && now.Sub(a.since) < passOnPause {
		return false
	}
	// Not every queue counts these requeues, so a count that hasn't risen must not cause a tight loop.
	return count > last.deliveryCount || now.Sub(last.at) >= minHoldTime
}

// highestDeliveryCount returns the highest delivery count among the key's held jobs.
func (q *keyBacklog) highestDeliveryCount() int {
	if len(q.redelivered) == 0 {
		return 0
	}
	return q.redelivered[len(q.redelivered)-1].deliveryCount
}
