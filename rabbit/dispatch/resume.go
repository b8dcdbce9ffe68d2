package dispatch

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Some workers cancel their consumer during each job and start a new one afterward. The broker
// fills the new consumer's prefetch with later jobs, while the sidecar is still deferring the
// requeue of the earlier ones (deferred.go). If a deferred job were requeued at that point, the new
// consumer would have no prefetch slot for it. Its key would be idle for 2 s, until the store stops
// waiting for the job.
//
// To avoid that, the sidecar retains a deferred job's message if memory allows. When the job is the
// next one of its key and the channel has a new consumer on the same queue, the job moves to that
// consumer without being requeued.

const (
	// maxResumableBytes limits the total size of the messages that a connection retains for its
	// deferred jobs. A job whose message doesn't fit can't move to a new consumer, and is requeued
	// instead.
	maxResumableBytes = 8 << 20
	// firstDeliveryWait is how long a job of a cancelled consumer waits for a new consumer's first
	// delivery, counted from basic.consume. Until that delivery arrives, the new consumer could be
	// just a standby for a single active consumer.
	firstDeliveryWait = 500 * time.Millisecond
)

// resumable is a message that is retained while its job's requeue is deferred, so that the job can
// move to a new consumer.
type resumable struct {
	frames []wire.Frame
	// message omits the body, which is already stored in frames.
	message policy.Delivery
	size    int
}

// deferMessage is called when a held job's requeue is deferred. It retains the message for
// [Dispatcher.resume] if possible, and frees it otherwise.
func (s *Dispatcher) deferMessage(a *Arrival) {
	m := &resumable{a.frames, a.message, a.size}
	m.message.Body = nil
	// Don't retain the message if the broker cancelled the consumer, because the broker may already
	// have taken the message back.
	keeps := !a.from.get && !a.from.mayHaveTimedOut() && a.spilled == nil
	keeps = keeps && s.resumableBytes+m.size <= maxResumableBytes && !s.memoryLow()
	s.freeMessage(a)
	if keeps {
		a.resumable = m
		s.resumableBytes += m.size
	}
}

// dropResumable frees the message that was retained for a deferred job, if there is one.
func (s *Dispatcher) dropResumable(a *Arrival) {
	if a.resumable != nil {
		s.resumableBytes -= a.resumable.size
		a.resumable = nil
	}
}

// resumingConsumer returns a consumer on the channel that can take over a deferred job without a
// requeue, or nil if there is none.
func (ch *Channel) resumingConsumer(a *Arrival) *source {
	i := slices.IndexFunc(ch.consumers.leased, func(to *source) bool {
		return to.Name == a.Queue && !to.cancelled && !to.stream && ch.hasRoom(to)
	})
	if i < 0 || a.resumable == nil {
		return nil
	}
	return ch.consumers.leased[i]
}

// expectsConsumer reports whether a deferred job should wait because a new consumer on its queue is
// about to receive its first delivery. Such a delivery is likely if the queue had enough jobs to
// fill the previous consumer's prefetch. Otherwise the queue is probably empty and would redeliver
// a requeued job immediately, so there is no reason to wait.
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

// resume moves a deferred job (one still held after its consumer was cancelled) to a new consumer,
// as if the broker had redelivered it. The old job is abandoned, and a new job is registered for
// the message. The new job takes over the old job's position among the jobs of its key, through the
// requeue marker in the lease store.
func (s *Dispatcher) resume(ch *Channel, a *Arrival, to *source) {
	m := a.resumable
	again := &Arrival{
		// As with a look-ahead delivery, the broker doesn't count this message against the new
		// consumer's prefetch.
		Delivery: &Delivery{Queue: a.Queue, from: to, viaLookAhead: true},
		message:  m.message, frames: m.frames, size: m.size,
		tag: a.tag, consumer: to.workerTag(), origin: to, redelivered: true,
		// Keep the original times, because the broker's consumer timeout still runs from the first
		// delivery.
		since: a.since, delivered: a.delivered, deliveryCount: a.deliveryCount, copies: a.copies,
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
