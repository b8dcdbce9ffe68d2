package dispatch

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// MaxKeptBytes bounds the messages of jobs in hand that a connection keeps for a rerun. A job beyond this limit is requeued
// if it must run again.
const MaxKeptBytes = 32 << 20

// keepForRetry retains the message of a job that the worker gets, for a possible rerun. It frees the message if there is no room:
// beyond [MaxKeptBytes], or for a large job while memory is short. Such a job is requeued for its rerun.
func (s *Dispatcher) keepForRetry(a *Arrival) {
	a.history, a.message.Body = ranHere, nil
	noRoom := s.keptBytes+a.size > MaxKeptBytes || a.size >= minSpillSize && s.memoryLow()
	if a.Job == nil || a.from.stream || noRoom {
		a.dropMessage()
		return
	}
	a.kept = a
	s.keptBytes += a.size
}

// dropMessage frees the memory of a message. The record of a lost job can refer to its Arrival for minutes.
func (a *Arrival) dropMessage() { a.frames, a.message = nil, policy.Delivery{} }

// takeKept removes and returns the message that was kept for a job's rerun, or nil if there is none.
func (s *Dispatcher) takeKept(d *Delivery) *Arrival {
	a := d.kept
	if a != nil {
		d.kept = nil
		s.keptBytes -= a.size
	}
	return a
}

// needsRetry reports whether a delivery is a job that must run again, even if the worker acknowledges it.
func (d span) needsRetry() bool { return d.Job != nil && d.Job.NeedsRetry() }

// fromStream reports whether a delivery comes from a stream, which cannot requeue.
func (d span) fromStream() bool { return d.from != nil && d.from.stream }

// NeedsRetry reports whether one of the jobs must run again, so that the worker's ack or reject must not be forwarded.
func (u *AckGroup) NeedsRetry() bool {
	return u.Retry || !u.Requeue && slices.ContainsFunc(u.spans, span.needsRetry)
}

// MarkForRetry marks all jobs of the acknowledgement for a rerun.
func (u *AckGroup) MarkForRetry(cause jobs.RetryCause) {
	for _, d := range u.spans {
		if d.Job != nil {
			d.Job.MarkForRetry(cause)
		}
	}
}

// CanRetry reports whether the deliveries can be delivered again while their channel stays open. ch is the channel that
// currently has their channel number.
func (u *AckGroup) CanRetry(ch *session.Channel) bool {
	open := ch != nil && u.ch == Of(ch) && !ch.Ended()
	if !open || u.Overflow || slices.ContainsFunc(u.spans, span.fromStream) {
		return false
	}
	// The publishes of a transaction must not be committed without its acknowledgements.
	return !ch.Transacted() || u.Job != nil && !ch.HasUncommitted()
}

// KeepsChannel reports whether the deliveries are jobs whose channel stays open after a refusal.
func (u *AckGroup) KeepsChannel() bool {
	return !slices.ContainsFunc(u.spans, func(d span) bool { return d.Job == nil || !d.requeuesAlone() })
}

// HoldForRetry holds the jobs of a [AckPart] for another run, ahead of the later jobs of their targets. The broker is not involved,
// so it counts no attempt. The result replaces the part's frames, and requeues the jobs whose messages were not kept.
func (s *Dispatcher) HoldForRetry(u *AckGroup) []byte {
	u.MarkForRetry(jobs.AckRefused)
	u.spans = slices.DeleteFunc(slices.Clone(u.spans), func(d span) bool { return s.holdJobForRetry(u.ch, d.Delivery) })
	if len(u.spans) == 0 {
		return nil
	}
	requeue := slices.Concat(u.spans, s.takeFollowers(u.ch, u.Delivery))
	keepPositions(u.spans)
	return u.ch.appendAcks(nil, wire.BasicNack, true, requeue, 0)
}

// holdJobForRetry moves a job from the worker's hand back to the held queue, and reports whether that was possible.
func (s *Dispatcher) holdJobForRetry(ch *Channel, d *Delivery) bool {
	if d.kept == nil || d.from.cancelled || !d.Job.ScheduleRetry() {
		return false
	}
	a := s.takeKept(d)
	ch.countAtWorker(d, -1)
	if a.from.get {
		a.from = ch.consumers.getter(a.from.queue)
		a.from.lastRoomAt = s.rules.Now()
	}
	a.message.Body, a.expiredInOutage = bodyOf(a.frames), false
	a.state, a.cause, a.retryAt, a.requeueAt = trying, nil, time.Time{}, time.Time{}
	s.heldBytes += a.size
	ch.insert(a)
	a.queuePositionCheck()
	return true
}

// MarkDropped notes that the broker does not get the acknowledgement, because the channel has ended and requeues the jobs.
func (u *AckGroup) MarkDropped() { keepPositions(u.spans) }

// keepPositions tells jobs that they are being requeued, so that they stay ahead of the later jobs of their targets.
func keepPositions(all []span) {
	for _, d := range all {
		if d.Job != nil {
			d.Job.RecordRequeue()
		}
	}
}
