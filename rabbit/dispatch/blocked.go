package dispatch

import (
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
)

const (
	// maxBlockedKeyJobs is how many jobs of stopped targets a consumer can hold beside its look-ahead.
	// The other targets go on meanwhile, up to [MaxWaitingBytes]. Without a look-ahead, the queue stops once such jobs fill the
	// prefetch.
	maxBlockedKeyJobs = 1_000
	// holdTimePerBlockedJob delays the requeue of a stopped target's jobs, for each such job. The look-ahead must fetch all of them
	// again before it reaches other targets.
	holdTimePerBlockedJob = 100 * time.Millisecond
)

// keyBlocked reports whether a delivery waits for a lost job, and no other replica is known to run its target.
func (a *Arrival) keyBlocked() bool { return errors.Is(a.cause, jobs.ErrKeyStalled) }

// recordBlockedCounts records for each source how many jobs of stopped targets it holds.
func (h *held) recordBlockedCounts() {
	for _, from := range h.sources {
		from.blockedJobs = from.held.keyBlocked
	}
}

// maxLookAhead returns how many jobs may be held beyond the prefetch at most.
func (from *source) maxLookAhead() int {
	if from.lookAhead == 0 {
		return 0
	}
	return from.lookAhead + min(from.blockedJobs, maxBlockedKeyJobs)
}

// extraHoldTime returns how much longer than usual a delivery stays before it is requeued.
func (a *Arrival) extraHoldTime() time.Duration {
	if !a.keyBlocked() {
		return 0
	}
	return time.Duration(a.from.blockedJobs-1) * holdTimePerBlockedJob
}

// requeueForOtherReplica requeues the first deliveries of targets that another replica should run. A queue serves its consumers in turn,
// so a job that is requeued at once goes to another consumer, if one has room.
//
// Another replica should run a target after an operator has revoked its lease here, and while that replica serves a target that
// a lost job blocks here. A job that is delivered again is not handed over a second time.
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
