package dispatch

import (
	"maps"
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// If the worker closes the channel of a staying job, the channel is vacant: it stays open at the broker, and serves as the
// worker's next channel with that number. If the worker disconnects, package rabbit keeps the connection to the broker until
// no channel is vacant.

// CanOrphan reports whether an open channel has jobs that must stay, and whether the sidecar can undo all else that the
// worker has done on it. That excludes other deliveries than jobs, which may be those of a stream.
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

// Orphan ends a channel for the worker and keeps it open at the broker; see [Channel.CanOrphan]. It returns the frames that
// do the rest of a close's work: they cancel the consumers, requeue the worker's deliveries, and reset the prefetch. Unlike a
// close, they do that in steps, so the jobs of the cancelled consumers need their places first.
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
	// RabbitMQ 4.3 counts basic.reject like the close of a channel, so a job that crashes its worker still reaches its limit.
	atWorker := slices.DeleteFunc(slices.Clone(ch.unacked.spans), func(d span) bool { return d.takenBack })
	frames = ch.appendAcks(frames, wire.BasicReject, true, atWorker, 0)
	s.dropUnacked(ch)
	s.scheduleCancelledRequeues(ch)
	ch.Channel.Orphan()
	ch.started = 0
	c.getters, c.declared, c.consumerPrefetch, c.globalPrefetch, c.lookAheadCredit = nil, nil, 0, 0, 0
	return ch.appendQos(frames, wire.Qos{}), cancelled
}

// Drained reports whether the broker has answered all that was sent on a channel that the worker has left.
func (ch *Channel) Drained() bool {
	if ch.Orphaned() {
		return ch.consumers.MaxListLen() == 0 && len(ch.held.recovering) == 0 && ch.s.session.Drained(ch.Channel)
	}
	return !ch.Refused() || ch.Free()
}

// MustOutliveWorker reports whether jobs must stay on the connection when its worker leaves. That is impossible after the
// worker has declared an exclusive queue, which only the end of the connection frees.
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

// Resume gives a vacant channel to the worker as a new one.
func (ch *Channel) Resume() {
	ch.Channel.Resume()
	ch.unacked.last = 0
}
