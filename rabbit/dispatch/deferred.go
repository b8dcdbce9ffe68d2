package dispatch

import (
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// A quorum queue counts a return for each held job when its consumer, channel or connection ends, and drops the job at its
// delivery limit. So a worker that comes and goes must not return a waiting job each time.
//
//	counted returns   when the worker leaves
//	0 or 1            the job is requeued
//	2 or more         the job stays on its channel, and is requeued when it is the next one of its target to run
//	4 or more         in addition, basic.get waits for the job, and each return without a run is a [AtRiskJob]
//
// With on_conflict: requeue, the numbers are [Rules.MaxConflictRequeues], but at least 2, and twice that. requeuelimits.go has all limits.
//
// So a line goes back one by one, as fast as consumers take its jobs. It goes back as a whole if that makes no progress, which
// package jobs decides. A new consumer with the tag of a staying job has an alias at the broker (alias.go).

// maxDeferred bounds the jobs of a channel that stay without a consumer.
const maxDeferred = 1_000

// AtRiskJob is a job that goes back to its quorum queue without a run, after so many returns that the queue may soon drop it.
type AtRiskJob struct {
	Queue, Key, MessageID string
	// Requeues is the job's delivery count before this return.
	Requeues int
}

// keysToDefer returns the lines that must not be requeued when their consumer or channel ends. They wait for their leases,
// and a job of each has used up its usual returns. A worker that comes and goes would requeue them until the queue drops them.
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
		// A consumer may be cancelled before the first attempt, again and again. After a crash, such jobs go back at once.
		wantsLease := a.state.tried() || a.from.cancelledByWorker
		// A redelivered job moves to the front of its line, so the job that was tried can be any.
		waits[a.keyQueue] = waits[a.keyQueue] || wantsLease && !a.refusedPermanently()
		usedUp[a.keyQueue] = usedUp[a.keyQueue] || a.deliveryCount >= s.limits(a).deferRequeue
		if waits[a.keyQueue] && usedUp[a.keyQueue] {
			deferred[a.keyQueue] = true
		}
	}
	return deferred
}

// deferRequeues moves the jobs of cancelled consumers that must stay out of the held queue.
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

// advanceDeferred has the caller await the oldest staying job of each line. A job stays for at most maxWait after its delivery.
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

// resumeOrRequeue passes on a staying job that is the next one of its key: to a new consumer of the channel
// (resume.go), or else to its queue. It reports false if the job waits for such a consumer.
func (s *Dispatcher) resumeOrRequeue(ch *Channel, a *Arrival, now time.Time) bool {
	switch to := ch.resumingConsumer(a); {
	case to != nil:
		s.resume(ch, a, to)
	case ch.expectsConsumer(a, now):
		a.Job.ReleaseLease() // its requeue marker keeps later jobs of the key waiting
		return false
	default:
		ch.held.toRequeue = append(ch.held.toRequeue, s.takeDeferred(ch, func(o *Arrival) bool { return o == a })...)
	}
	return true
}

func (s *Dispatcher) requeueDeferredKey(ch *Channel, l keyQueueID) {
	ch.held.toRequeue = append(ch.held.toRequeue, s.takeDeferred(ch, func(a *Arrival) bool { return a.keyQueue == l })...)
}

// takeDeferred removes and discards the staying jobs that match a predicate, and returns their spans.
func (s *Dispatcher) takeDeferred(ch *Channel, is func(*Arrival) bool) (out []span) {
	ch.held.deferred = slices.DeleteFunc(ch.held.deferred, func(a *Arrival) bool {
		if is(a) {
			out = append(out, s.unholdAndAbandon(ch, a))
		}
		return a.state == gone
	})
	return out
}

// RequeueDeferred returns the frames that requeue the staying jobs of a channel at once.
// The caller sends them before the first tx.select, since a channel with transactions cannot stay open
// for them after the worker has closed it.
func (ch *Channel) RequeueDeferred() []byte {
	return ch.appendAcks(nil, wire.BasicNack, true, ch.s.takeDeferred(ch, anyArrival), 0)
}

// startsSoon reports whether a consumer may soon get a held job that has used up its usual returns. Either the store has not
// answered yet, or the job has further returns, as after a stay that has ended with its turn.
// A job behind one that the worker has does not count. It needs that job's acknowledgement, which the
// sidecar reads only after the cancel.
func (s *Dispatcher) startsSoon(ch *Channel, from *source) bool {
	return ch.hasRoom(from) && slices.ContainsFunc(from.held.all, func(a *Arrival) bool {
		unanswered := a.state.undecided() && a.deliveryCount == s.limits(a).deferRequeue
		return a.Job != nil && (unanswered || s.wasDeferred(a)) && !a.refusedPermanently() && !ch.behindJobAtWorker(a)
	})
}

// getMustWait reports whether basic.get waits for a job at risk. The job's returns show that it cannot stay, for example
// because the sidecar exits with its worker. A worker with a job in hand must not wait, because it may hold the target itself.
// That includes a job on another channel of the connection. The wait ends maxWait after the delivery of the job at risk.
func (s *Dispatcher) getMustWait(from *source, now time.Time) bool {
	awaitable := func(a *Arrival) bool {
		startsHere := a.history != ranHere && !a.refusedPermanently() && !errors.Is(a.cause, jobs.ErrBlockedByStaleAttempt)
		return s.atRisk(a) && startsHere && now.Sub(a.since) < maxWait
	}
	if !slices.ContainsFunc(from.held.all, awaitable) {
		return false
	}
	for other := range s.channels {
		if other.held.atWorker > 0 {
			return false
		}
	}
	return true
}
