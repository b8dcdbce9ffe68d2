package dispatch

import (
	"errors"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// An operator who cancels a job needs to know whether the broker has processed the job's rejection.
// AMQP has no reply to basic.reject, but the broker handles a channel's methods in order. The
// sidecar therefore follows the rejection with a no-op basic.qos as a probe, and treats the qos-ok
// as confirmation.

// pendingReject tracks the rejection of a cancelled job until the broker is known to have processed
// it.
type pendingReject struct {
	received func()
	// from is the consumer that fetched the job.
	from *source
	// replies counts the qos-ok replies that must still arrive before the rejection is confirmed.
	// It is zero until the rejection has been sent.
	replies int
}

func (r pendingReject) isUnsent() bool { return r.replies == 0 }

// cancelledByOperator reports whether a held job must be rejected because an operator has cancelled
// it.
func (a *Arrival) cancelledByOperator() bool { return errors.Is(a.cause, jobs.ErrCancelled) }

// mayReject reports whether an operator has cancelled a held job and this sidecar is able to reject
// it. A cancelled job that can't be rejected here is requeued instead.
func (s *Dispatcher) mayReject(a *Arrival) bool {
	isHeld := a.heldBy != nil && !a.copies.inFlight && !s.session.EndedAtBroker(a.heldBy.Channel)
	return isHeld && !a.from.mayHaveTimedOut() && a.Job.Cancelled()
}

// mayHaveTimedOut reports whether the broker, rather than the worker, cancelled the consumer.
// RabbitMQ 4.3 does that when it takes a job back after the consumer timeout, and it then ignores a
// rejection of that job. A job from such a consumer is therefore requeued, and the sidecar that
// receives it next rejects it.
func (from *source) mayHaveTimedOut() bool { return from.cancelled && !from.cancelledByWorker }

// rejectHeld rejects a held job that an operator has cancelled. This works even if the worker has
// no room for the job.
func (s *Dispatcher) rejectHeld(a *Arrival, cause error) {
	ch := a.heldBy
	ch.held.take(a)
	a.cause = cause
	ch.rejectWithProbe(s.unhold(ch, a))
}

// rejectAtWorker rejects a job that an operator cancelled after it was passed to the worker. The
// worker's own ack or reject for that job won't be forwarded.
func (s *Dispatcher) rejectAtWorker(ch *Channel, d span) {
	ch.unacked.takenBack++
	s.leftWorker(ch, d.Delivery)
	d.takenBack = true
	ch.rejectWithProbe(d)
}

func (ch *Channel) rejectWithProbe(d span) {
	ch.held.toReject = append(ch.held.toReject, d)
	ch.held.pendingRejects = append(ch.held.pendingRejects, pendingReject{received: d.Job.Cancel(), from: d.from})
}

// appendRejectProbes appends a no-op basic.qos for each cancelled job whose rejection was just
// written to dst. The broker's reply confirms that it has processed the rejection.
func (ch *Channel) appendRejectProbes(dst []byte) []byte {
	c := &ch.consumers
	for i, r := range ch.held.pendingRejects {
		if !r.isUnsent() {
			continue
		}
		dst = ch.appendProbe(dst)
		ch.held.pendingRejects[i].replies = len(c.pendingQos)
	}
	return dst
}

// appendProbe appends a basic.qos that repeats the current prefetch, so its only effect is a reply
// from the broker.
func (ch *Channel) appendProbe(dst []byte) []byte {
	c := &ch.consumers
	if c.globalAtBroker > 0 {
		// Repeat the global prefetch, because a non-global basic.qos would clear it.
		return ch.appendQos(dst, wire.Qos{Messages: c.globalAtBroker, Global: true})
	}
	return ch.appendQos(dst, wire.Qos{Messages: c.consumerPrefetch})
}

// countQosOK handles a qos-ok, and confirms the pending rejection that was waiting for it, if any.
// If the broker has cancelled the job's consumer in the meantime, the rejection isn't confirmed,
// and the operator is told that the outcome is unknown.
func (h *held) countQosOK() {
	waiting := h.pendingRejects[:0]
	for _, r := range h.pendingRejects {
		switch {
		case r.replies != 1:
			r.replies = max(0, r.replies-1)
			waiting = append(waiting, r)
		case !r.from.mayHaveTimedOut():
			r.received()
		}
	}
	h.pendingRejects = waiting
}

// dropUnsentRejects forgets the pending rejections that haven't been sent and now never will be.
// The operator who cancelled those jobs is told that the outcome is unknown.
func (h *held) dropUnsentRejects() {
	h.pendingRejects = slices.DeleteFunc(h.pendingRejects, pendingReject.isUnsent)
}
