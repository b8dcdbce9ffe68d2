package dispatch

import (
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// When a consumer is cancelled or its channel or connection closes, each job that the sidecar holds
// for it is normally requeued. A quorum queue counts those requeues and drops the job at its
// delivery limit. To stop short-lived workers from exhausting that limit, the sidecar defers the
// requeue of jobs that have already been requeued several times:
//
//	delivery count   what happens when the worker leaves
//	0 or 1           the job is requeued
//	2 or more        the job is held on its channel until it is the next job of its key to run
//	4 or more        in addition, basic.get waits for the job, and each requeue before it has run
//	                 is reported as an [AtRiskJob]
//
// With on_conflict: requeue, the first threshold is [Rules.MaxConflictRequeues] (but at least 2),
// and the second is twice the first. All limits are defined in requeuelimits.go.
//
// A key's deferred jobs are therefore requeued one at a time, as fast as consumers take them. If
// package jobs finds that this is making no progress, they are all requeued together. A new
// consumer that reuses the consumer tag of a deferred job is given an alias at the broker
// (alias.go).

// maxDeferred limits how many jobs a channel continues to hold after their consumers have been
// cancelled.
const maxDeferred = 1_000

// AtRiskJob describes a job that the sidecar is requeueing without running it, and that has been
// requeued so often that its quorum queue may soon drop it.
type AtRiskJob struct {
	Queue, Key, MessageID string
	// Requeues is the job's delivery count before this requeue.
	Requeues int
}

// keysToDefer returns the keys whose held jobs must not be requeued when their consumer is
// cancelled or their channel closes. A key qualifies if its jobs are waiting for the lease, and at
// least one of them has a delivery count of requeueLimits.deferRequeue or more. Short-lived workers
// would otherwise requeue those jobs until the queue drops them.
func (s *Dispatcher) keysToDefer(ch *Channel) map[keyQueueID]bool {
	if len(ch.held.queue)+len(ch.held.deferred) == 0 {
		return nil
	}
	waits, usedUp, deferred := make(map[keyQueueID]bool), make(map[keyQueueID]bool), make(map[keyQueueID]bool)
	for _, a := range ch.held.deferred {
		deferred[a.keyQueue] = true
	}
	for _, a := range ch.held.queue {
		if a.Job == nil || a.from.stream {
			continue
		}
		// If the worker cancelled the consumer, a job counts as waiting even if its lease hasn't
		// been requested yet. A worker may cancel before the first request every time. If the
		// worker crashed instead, such jobs are requeued immediately.
		wantsLease := a.state.tried() || a.from.cancelledByWorker
		// Check every job with this key. A redelivered job moves to the front of the key's backlog,
		// so the job that requested the lease isn't necessarily the first.
		waits[a.keyQueue] = waits[a.keyQueue] || wantsLease && !a.refusedPermanently()
		usedUp[a.keyQueue] = usedUp[a.keyQueue] || a.deliveryCount >= s.limits(a).deferRequeue
		if waits[a.keyQueue] && usedUp[a.keyQueue] {
			deferred[a.keyQueue] = true
		}
	}
	return deferred
}

// deferRequeues moves jobs of cancelled consumers from the held queue to the deferred list if their
// keys qualify; see keysToDefer.
func (s *Dispatcher) deferRequeues(ch *Channel) {
	h, keys := &ch.held, s.keysToDefer(ch)
	for _, a := range slices.Clone(h.queue) {
		if !a.from.cancelled || a.Job == nil || !keys[a.keyQueue] || len(h.deferred) == maxDeferred {
			continue
		}
		h.take(a)
		ch.releaseOrCancelAcquire(a)
		s.deferMessage(a)
		a.state, h.deferred = deferred, append(h.deferred, a)
		a.Job.DeferRequeue(s.deferTimeouts(a))
	}
}

// advanceDeferred processes the deferred jobs, which the sidecar still holds although their
// consumer is gone. For the oldest such job of each key, it tells the caller to wait until that job
// is next to run. A job that is next to run moves to a new consumer or is requeued. If a job has
// waited for maxWait since its delivery, all deferred jobs of its key are requeued.
func (s *Dispatcher) advanceDeferred(ch *Channel, now time.Time) {
	h := &ch.held
	if len(h.deferred) == 0 {
		return
	}
	crowded := s.memoryLow()
	for _, a := range h.deferred {
		a.delivered, _ = a.Job.Position()
		if crowded {
			s.dropResumable(a)
		}
	}
	slices.SortStableFunc(h.deferred, func(a, b *Arrival) int { return a.delivered.Compare(b.delivered) })
	ahead := make(map[keyQueueID]bool)
	for _, a := range slices.Clone(h.deferred) {
		switch {
		case a.state == gone:
		case a.refusedPermanently(), now.Sub(a.since) >= maxWait:
			ch.addLogEntry(a, msgNoLease)
			s.requeueDeferredKey(ch, a.keyQueue)
		case errors.Is(a.cause, jobs.ErrRequeueBacklog):
			s.requeueDeferredKey(ch, a.keyQueue)
		case a.state == deferredReady:
			if s.resumeOrRequeue(ch, a, now) {
				continue
			}
		case !ahead[a.keyQueue] && h.atWorkerByKey[a.keyQueue] == 0 && a.from.stoppedByBroker && a.mayAcquire(now):
			ch.requestAcquire(a, now)
		}
		ahead[a.keyQueue] = true
	}
}

// resumeOrRequeue handles a deferred job that is now the next job of its key. It moves the job to a
// new consumer on the channel if there is one (see resume.go), and otherwise requeues it. It
// returns false if the job should remain deferred because a new consumer is just starting.
func (s *Dispatcher) resumeOrRequeue(ch *Channel, a *Arrival, now time.Time) bool {
	switch to := ch.resumingConsumer(a); {
	case to != nil:
		s.resume(ch, a, to)
	case ch.expectsConsumer(a, now):
		a.Job.ReleaseLease() // the job's requeue marker still holds back later jobs with this key
		return false
	default:
		ch.held.toRequeue = append(ch.held.toRequeue, s.takeDeferred(ch, func(o *Arrival) bool { return o == a })...)
	}
	return true
}

func (s *Dispatcher) requeueDeferredKey(ch *Channel, l keyQueueID) {
	ch.held.toRequeue = append(ch.held.toRequeue, s.takeDeferred(ch, func(a *Arrival) bool { return a.keyQueue == l })...)
}

// takeDeferred removes the deferred jobs that match a predicate, abandons them and returns their
// spans.
func (s *Dispatcher) takeDeferred(ch *Channel, is func(*Arrival) bool) (out []span) {
	ch.held.deferred = slices.DeleteFunc(ch.held.deferred, func(a *Arrival) bool {
		if is(a) {
			out = append(out, s.unholdAndAbandon(ch, a))
		}
		return a.state == gone
	})
	return out
}

// RequeueDeferred returns the frames that immediately requeue all of the channel's deferred jobs.
// The caller sends them before the first tx.select, because the sidecar can't keep a transactional
// channel open for those jobs after the worker closes it.
func (ch *Channel) RequeueDeferred() []byte {
	return ch.appendAcks(nil, wire.BasicNack, true, ch.s.takeDeferred(ch, anyArrival), 0)
}

// startsSoon reports whether a consumer is likely to start a held job soon, where that job
// shouldn't be requeued again. Two kinds of job qualify:
//
//   - The job's delivery count equals requeueLimits.deferRequeue, and its lease request is
//     unanswered.
//   - The job's delivery count is higher. It was probably requeued because it is next to run.
//
// A job doesn't qualify if it is waiting for the worker to acknowledge another job. The sidecar
// reads that acknowledgement only after it has processed the worker's cancel.
func (s *Dispatcher) startsSoon(ch *Channel, from *source) bool {
	return ch.hasRoom(from) && slices.ContainsFunc(from.held.all, func(a *Arrival) bool {
		unanswered := a.state.undecided() && a.deliveryCount == s.limits(a).deferRequeue
		return a.Job != nil && (unanswered || s.wasDeferred(a)) && !a.refusedPermanently() && !ch.behindJobAtWorker(a)
	})
}

// getMustWait reports whether basic.get must wait for a held job instead of returning
// basic.get-empty, because the job may be close to its queue's delivery limit. Such a high delivery
// count shows that deferring the requeue isn't working, for example because the sidecar exits with
// its worker. The wait lasts until at most maxWait after the job's delivery.
//
// A worker that has an unacknowledged job on any channel of the connection never waits, because
// that job may hold the lease on the same key.
func (s *Dispatcher) getMustWait(ch *Channel, from *source, now time.Time) bool {
	awaitable := func(a *Arrival) bool {
		startsHere := a.history != ranHere && !a.refusedPermanently() && !errors.Is(a.cause, jobs.ErrBlockedByStaleAttempt)
		return s.atRisk(a) && startsHere && now.Sub(a.since) < maxWait
	}
	if ch.held.oftenRequeued == 0 || !slices.ContainsFunc(from.held.all, awaitable) {
		return false
	}
	for other := range s.channels {
		if other.held.atWorker > 0 {
			return false
		}
	}
	return true
}
