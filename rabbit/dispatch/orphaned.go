package dispatch

import (
	"maps"
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// If the worker closes a channel that has jobs whose requeue must be deferred, the channel becomes
// orphaned. The sidecar keeps it open at the broker, and reuses it when the worker next opens a
// channel with that number. If the worker disconnects, package rabbit keeps the broker connection
// open until no orphaned channels remain.

// CanOrphan reports whether the sidecar should keep the channel open at the broker after the worker
// closes it. The channel must have jobs whose requeue has to be deferred, and the sidecar must be
// able to undo everything else that the worker did on it. That rules out channels with deliveries
// other than jobs, because those may come from a stream.
func (ch *Channel) CanOrphan() bool {
	s := ch.s
	if ch.Ended() || s.session.BrokerLost() || len(s.keysToDefer(ch)) == 0 {
		return false
	}
	c := &ch.consumers
	plain := func(from *source) bool { return from.stream || !s.rules.OnDelivery(from.PolicyName()) }
	hasPlain := slices.ContainsFunc(slices.Collect(maps.Values(c.sources)), plain) || slices.ContainsFunc(c.getting, plain) ||
		slices.ContainsFunc(ch.unacked.spans, func(d span) bool { return d.from == nil || d.fromStream() })
	plainArrives := ch.held.arriving != nil && ch.held.arriving.from == nil
	return !hasPlain && !plainArrives && len(c.consuming) == 0 && !ch.Transacted() && !ch.held.hasUnackedStreamMessage && !ch.unacked.overflow
}

// Orphan closes the channel from the worker's point of view but keeps it open at the broker; see
// [Channel.CanOrphan]. It returns frames that emulate the other effects of a close: they cancel the
// consumers, requeue the worker's deliveries and reset the prefetch. Unlike a real close, those
// steps aren't atomic, so the caller must save the positions of the cancelled consumers' jobs
// before sending the frames.
func (ch *Channel) Orphan() (frames []byte, cancelled []ConsumerCancel) {
	s := ch.s
	c := &ch.consumers
	for _, tag := range slices.Sorted(maps.Keys(c.sources)) {
		if from := c.sources[tag]; !from.cancelled {
			if consumer, getsJobs := s.describeCancel(ch, from); getsJobs {
				cancelled = append(cancelled, consumer)
			}
			c.RecordCancel(tag, true)
			frames = wire.AppendMethod(ch.appendLookAheadCancel(frames, from), ch.ID(), wire.BasicCancel, append(wire.AppendShort(nil, tag), 0))
		}
	}
	for _, from := range c.getters {
		from.cancelled, from.stoppedByBroker, from.getDeadlines = true, true, nil
	}
	// Requeue with basic.reject, which RabbitMQ 4.3 counts just like a channel close. That way, a
	// job that crashes its worker still reaches the queue's delivery limit.
	atWorker := slices.DeleteFunc(slices.Clone(ch.unacked.spans), func(d span) bool { return d.takenBack })
	frames = ch.appendAcks(frames, wire.BasicReject, true, atWorker, 0)
	s.dropUnacked(ch)
	s.scheduleCancelledRequeues(ch)
	ch.Channel.Orphan()
	ch.started = 0
	c.getters, c.declared, c.consumerPrefetch, c.globalPrefetch, c.lookAheadCredit = nil, nil, 0, 0, 0
	return ch.appendQos(frames, wire.Qos{}), cancelled
}

// Drained reports whether the broker has answered every request on a channel that the worker is no
// longer using.
func (ch *Channel) Drained() bool {
	if ch.Orphaned() {
		return ch.consumers.MaxListLen() == 0 && len(ch.held.recovering) == 0 && ch.s.session.Drained(ch.Channel)
	}
	return !ch.Refused() || ch.Free()
}

// MustOutliveWorker reports whether the broker connection must stay open after the worker
// disconnects, because it has jobs whose requeue is deferred. It is always false once the worker
// has declared an exclusive queue, since only closing the connection frees that queue.
func (s *Dispatcher) MustOutliveWorker() bool {
	if s.exclusive || s.session.BrokerLost() || s.session.BrokerClosed() {
		return false
	}
	for ch := range s.channels {
		if ch.Orphaned() && !s.session.EndedAtBroker(ch.Channel) || ch.CanOrphan() {
			return true
		}
	}
	return false
}

// Resume reuses an orphaned channel (one that the worker closed but that is still open at the
// broker) as the worker's new channel. The worker's delivery tags restart at 1.
func (ch *Channel) Resume() {
	ch.Channel.Resume()
	ch.unacked.last = 0
}
