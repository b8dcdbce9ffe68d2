package dispatch

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// MaxKeptBytes limits the total size of the messages that a connection retains for retrying jobs
// that are at the worker. If a job whose message didn't fit has to be retried, it is requeued
// instead.
const MaxKeptBytes = 32 << 20

// keepForRetry retains the message of a job that is being passed to the worker, in case the job has
// to be retried. It frees the message instead if it would exceed [MaxKeptBytes], or if it is large
// and memory is low. Such a job can only be retried by requeueing it.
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

// dropMessage releases a delivery's frames and message for garbage collection. The Arrival itself
// can live much longer, because the record of a stale attempt may refer to it for minutes.
func (a *Arrival) dropMessage() { a.frames, a.props, a.message = nil, nil, policy.Delivery{} }

// takeKept removes and returns the message that was retained for retrying a job, or nil if there is
// none.
func (s *Dispatcher) takeKept(d *Delivery) *Arrival {
	a := d.kept
	if a != nil {
		d.kept = nil
		s.keptBytes -= a.size
	}
	return a
}

// needsRetry reports whether the delivery is a job that must be retried even if the worker
// acknowledges it.
func (d span) needsRetry() bool { return d.Job != nil && d.Job.NeedsRetry() }

// fromStream reports whether the delivery comes from a stream. Stream messages can't be requeued.
func (d span) fromStream() bool { return d.from != nil && d.from.stream }

// NeedsRetry reports whether any job in the group must be retried, in which case the worker's ack
// or reject must not be forwarded.
func (u *AckGroup) NeedsRetry() bool {
	return u.Retry || !u.Requeue && slices.ContainsFunc(u.spans, span.needsRetry)
}

// MarkForRetry marks every job in the group as needing a retry.
func (u *AckGroup) MarkForRetry(cause jobs.RetryCause) {
	for _, d := range u.spans {
		if d.Job != nil {
			d.Job.MarkForRetry(cause)
		}
	}
}

// CanRetry reports whether the group's deliveries can be delivered again without closing their
// channel. ch is the channel that currently uses their channel number, which may be a newer one or
// nil.
func (u *AckGroup) CanRetry(ch *session.Channel) bool {
	open := ch != nil && u.ch == Of(ch) && !ch.Ended()
	if !open || u.Overflow || slices.ContainsFunc(u.spans, span.fromStream) {
		return false
	}
	// Don't discard an acknowledgement from a transaction that also has publishes, because the
	// publishes must not be committed without it.
	return !ch.Transacted() || u.Job != nil && !ch.HasUncommitted()
}

// KeepsChannel reports whether the channel can stay open if the sidecar refuses this
// acknowledgement. That requires every delivery in the group to be a job that can be requeued on
// its own.
func (u *AckGroup) KeepsChannel() bool {
	return !slices.ContainsFunc(u.spans, func(d span) bool { return d.Job == nil || !d.requeuesAlone() })
}

// HoldForRetry puts a group's jobs back into the held queue for a retry, ahead of later jobs with
// the same keys. The broker isn't involved, so their delivery counts don't increase. Jobs that
// can't be held, for example because their messages weren't retained, are requeued by the returned
// frames. The caller sends those frames instead of the ones in the [AckPart].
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

// holdJobForRetry moves a job that the worker has finished back into the held queue for a retry,
// and reports whether that was possible.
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

// MarkDropped records that the acknowledgement won't reach the broker because the channel has
// closed. The close requeues the jobs, so their positions are saved.
func (u *AckGroup) MarkDropped() { keepPositions(u.spans) }

// keepPositions records that the given jobs are being requeued, so that they remain ahead of later
// jobs with the same keys when they are redelivered.
func keepPositions(all []span) {
	for _, d := range all {
		if d.Job != nil {
			d.Job.RecordRequeue()
		}
	}
}
