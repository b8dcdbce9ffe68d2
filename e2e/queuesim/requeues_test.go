package queuesim

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// These are the numbers under "Counted returns" in the documentation of package dispatch.
const (
	usualReturns = 2
	// lendReturns takes the place of usualReturns under on_conflict: requeue.
	lendReturns = 5
	// passOnReturns takes their place if another replica runs the target of a stale attempt.
	passOnReturns = 4
	// stayReturns are those of a backlog that stays, and those at the job's turn.
	stayReturns = 5 + 2
	// safeLimit is the lowest delivery limit that loses no job beside long-lived consumers, if no job waits for longestWait.
	safeLimit   = 8
	longestWait = 15 * time.Minute
)

const (
	// inFlight is the time in which the broker and a sidecar may not know of each other's latest step.
	inFlight = 10 * time.Millisecond
	// closeTime is how long a sidecar may take to pass on the end of a channel.
	closeTime = 2 * time.Second
)

// checkRequeue judges a counted return by the table of package dispatch.
func (w *world) checkRequeue(j *job, m *message) {
	cause := cmp.Or(w.repeatedCause(j, m), w.boundedCause(j, m))
	if cause == nil {
		w.reportViolation(extraReturn, nil, "%s goes back with the count %d", j, m.count)
	}
	j.returns[cause]++
	j.lastCause, j.notCopied = cause, whyNotCopied(j, m, cause)
}

// checkRejection demands that the worker's basic.reject of a failed run reaches the broker as such. RabbitMQ 4.3 counts no
// basic.nack, so that job would never reach its delivery limit.
func (w *world) checkRejection(j *job, m *message) {
	if m.returnedBy != wire.BasicNack || len(j.runs) == 0 {
		return
	}
	r := j.runs[len(j.runs)-1]
	isLatestDelivery := !r.received.Before(j.delivered)
	if r.mishap == "requeues" && r.answered && isLatestDelivery && !w.lostLeases[r.lease] {
		w.reportViolation(lostCount, nil, "the rejection of %s has become a basic.nack", j)
	}
}

// repeatedCause returns the cause of a return, if that cause costs one each time.
func (w *world) repeatedCause(j *job, m *message) *exemption {
	c := m.out.consumer
	s := w.sidecarOf(c.ch)
	k := s.worker
	switch {
	case j.handedOut:
		return workerReturns
	case w.down, m.returnedBy == wire.ChannelClose && k.client != nil && k.client.missedHeartbeats:
		return channelEnds
	case s.stopping:
		return sidecarStops
	case c.tag != "" && c.cancelled && j.delivered.Add(inFlight).After(c.cancelledAt):
		return crossesCancel
	case time.Since(j.delivered) >= longestWait:
		return waitsTooLong
	case time.Since(k.leftJobsAt) < closeTime && j.delivered.Before(k.leftJobsAt.Add(inFlight)):
		return behindOwnJob
	case hasty(k.habit) && k.habit["cancels"] == "no" && k.habit["ends"] != "nothing" && !w.keyAtWorker(j):
		return tooHasty
	}
	mustClose := c.ch.hasPlainConsumer || c.ch.conn.hasExclusiveQueue
	return cannotStay.when(m.returnedBy == wire.BasicRecover || mustClose && k.leaves() || time.Since(k.transactionAt) < inFlight)
}

// leaves reports whether a worker is closing its channel or connection, or has just done so.
func (k *worker) leaves() bool { return time.Since(k.leftAt) < closeTime }

// recordLeaving records that a worker's channel ends, with the jobs that it has.
func (k *worker) recordLeaving() {
	k.leftAt = time.Now()
	if k.client != nil && len(k.client.hand) > 0 {
		k.leftJobsAt = k.leftAt
	}
}

// boundedCause returns the cause of a return that waiting may cost, unless the job has used these up.
func (w *world) boundedCause(j *job, m *message) *exemption {
	usual := usualReturns
	if w.plan["onConflict"] == "requeue" {
		usual = lendReturns
	}
	// A stale attempt keeps its sidecar from the target.
	k := w.sidecarOf(m.out.consumer.ch).worker
	lostHere := func(r *attempt) bool {
		return r.client.k == k && r.job.target == j.target && !r.answered && (w.lostLeases[r.lease] || !slices.Contains(r.client.hand, r))
	}
	if j.counted < usual || j.counted < passOnReturns && slices.ContainsFunc(w.runs, lostHere) {
		return usualReturn
	}
	// A stay ends with a requeue, and not while a valid run has the target.
	stayed := m.out.consumer.cancelled && m.returnedBy == wire.BasicNack
	hasTarget := func(r *attempt) bool {
		return r.job.target == j.target && slices.Contains(r.client.hand, r) && w.leased(r) && time.Since(r.received) > inFlight
	}
	// A backlog goes back at any time if a lost job keeps its sidecar from the target.
	inTurn := !slices.ContainsFunc(w.runs, hasTarget) || slices.ContainsFunc(w.runs, lostHere)
	return endOfStay.when(stayed && inTurn && j.returns[endOfStay] < stayReturns)
}

// dropExemption returns the excuse for a job that has exceeded the delivery limit. Each of its returns has been judged.
func (w *world) dropExemption(j *job, m *message) *exemption {
	if m.queue.limit >= defaultLimit {
		return j.notCopied
	}
	comesAndGoes := func(k *worker) bool { return k.queue == j.queue && k.lives > 0 }
	safe := m.queue.limit >= safeLimit && !slices.ContainsFunc(w.workers, comesAndGoes)
	return j.lastCause.when(!safe)
}
