package dispatch

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Some workers cancel their consumer during each job, and consume again afterward. The broker fills
// the new consumer's prefetch with later jobs while the earlier ones are deferred (deferred.go). If a
// deferred job were then requeued, that consumer could not receive it, and its key would be idle
// until the store stops waiting for the job after 2 s.
//
// So a deferred job keeps its message if memory allows. When the job is the next one of its key, and
// the channel has a new consumer of the same queue, the job moves to that consumer without a requeue.

const (
	// maxResumableBytes bounds the messages that a connection keeps for its deferred jobs. The jobs
	// beyond this limit are requeued.
	maxResumableBytes = 8 << 20
	// firstDeliveryWait is how long after basic.consume a deferred job waits for the new consumer's
	// first delivery. Only that delivery shows that the consumer is not a standby.
	firstDeliveryWait = 500 * time.Millisecond
)

// resumable is the message of a deferred job.
type resumable struct {
	frames []wire.Frame
	// message has no body, because frames has it.
	message policy.Delivery
	size    int
}

// deferMessage frees the message of a held job that becomes a deferred one, or keeps it for resume.
func (s *Dispatcher) deferMessage(a *Arrival) {
	m := &resumable{a.frames, a.message, a.size}
	m.message.Body = nil
	// If the broker has cancelled the consumer, it may have taken the message back.
	keeps := !a.from.get && !a.from.mayHaveTimedOut() && a.spilled == nil
	keeps = keeps && s.resumableBytes+m.size <= maxResumableBytes && !s.memoryLow()
	s.freeMessage(a)
	if keeps {
		a.resumable = m
		s.resumableBytes += m.size
	}
}

// dropResumable frees the message that a deferred job has kept, if any.
func (s *Dispatcher) dropResumable(a *Arrival) {
	if a.resumable != nil {
		s.resumableBytes -= a.resumable.size
		a.resumable = nil
	}
}

// resumingConsumer returns the consumer to which a deferred job can move, or nil.
func (ch *Channel) resumingConsumer(a *Arrival) *source {
	i := slices.IndexFunc(ch.consumers.leased, func(to *source) bool {
		return to.Name == a.Queue && !to.cancelled && !to.stream && ch.hasRoom(to)
	})
	if i < 0 || a.resumable == nil {
		return nil
	}
	return ch.consumers.leased[i]
}

// expectsConsumer reports whether a new consumer of a deferred job's queue is about to receive its
// first delivery. That is likely if the queue had enough jobs to fill the previous consumer. An empty
// queue delivers a requeued job at once, so there is no reason to wait in that case.
func (ch *Channel) expectsConsumer(a *Arrival, now time.Time) bool {
	c := &ch.consumers
	starting := func(to *source) bool {
		return to.Name == a.Queue && !to.cancelled && !to.leased && now.Sub(to.startedAt) < firstDeliveryWait
	}
	if a.resumable == nil || !slices.ContainsFunc(c.running(), starting) {
		return false
	}
	for _, previous := range slices.Backward(c.ended) {
		if previous.Name == a.Queue {
			return previous.received >= previous.brokerPrefetch()
		}
	}
	return false
}

// resume ends the stay of a job, and holds its message for another consumer as if the broker had
// redelivered it. The new job claims the requeue marker of the deferred one.
func (s *Dispatcher) resume(ch *Channel, a *Arrival, to *source) {
	m := a.resumable
	again := &Arrival{
		// The broker does not count the message against the new consumer's prefetch, as for a spare one.
		Delivery: &Delivery{Queue: a.Queue, from: to, viaLookAhead: true},
		message:  m.message, frames: m.frames, size: m.size,
		tag: a.tag, consumer: to.workerTag(), origin: to, redelivered: true,
		// The broker's consumer timeout still counts from the first delivery.
		since: a.since, delivered: a.delivered, deliveryCount: a.deliveryCount,
	}
	again.message.Body = bodyOf(m.frames)

	ch.held.deferred = slices.DeleteFunc(ch.held.deferred, func(o *Arrival) bool { return o == a })
	s.forget(ch, a).abandon()
	s.holdDelivery(ch, again)
	if again.heldBy != nil { // move it ahead of the later jobs of its key
		ch.held.take(again)
		ch.insert(again)
	}
}
