package dispatch

import (
	"errors"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// An operator who cancels a job must learn whether the broker has read its rejection. AMQP has no
// reply to basic.reject, but the broker handles the methods of a channel in their order. So a
// basic.qos that changes nothing follows the rejection, and its reply is the proof.

// pendingReject waits for the proof that the broker has read the rejection of a cancelled job.
type pendingReject struct {
	received func()
	// from is the consumer that has fetched the job.
	from *source
	// replies counts the qos-oks that are still to come. It is zero until the rejection is sent.
	replies int
}

func (r pendingReject) isUnsent() bool { return r.replies == 0 }

// cancelledByOperator reports whether a held job is to be rejected at an operator's request.
func (a *Arrival) cancelledByOperator() bool { return errors.Is(a.cause, jobs.ErrCancelled) }

// mayReject reports whether a cancelled job can be rejected here. Any other one is requeued.
func (s *Dispatcher) mayReject(a *Arrival) bool {
	return a.heldBy != nil && !s.session.EndedAtBroker(a.heldBy.Channel) && !a.from.mayHaveTimedOut() && a.Job.Cancelled()
}

// mayHaveTimedOut reports whether the broker has cancelled a consumer. RabbitMQ 4.3 does that when it takes a job back at the
// consumer timeout, and then ignores that job's rejection. So the job is requeued, and its next receiver rejects it.
func (from *source) mayHaveTimedOut() bool { return from.cancelled && !from.cancelledByWorker }

// rejectHeld rejects a held job that an operator has cancelled. The worker needs no room for that.
func (s *Dispatcher) rejectHeld(a *Arrival, cause error) {
	ch := a.heldBy
	ch.held.take(a)
	a.cause = cause
	ch.rejectWithProbe(s.unhold(ch, a))
}

// rejectAtWorker rejects a job that an operator has cancelled, and that the worker still has. The
// worker's ack or reject of that job is not forwarded.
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

// appendRejectProbes asks the broker for a reply behind the rejections that dst has.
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

// appendProbe appends a basic.qos that changes nothing.
func (ch *Channel) appendProbe(dst []byte) []byte {
	c := &ch.consumers
	if c.globalAtBroker > 0 {
		// A basic.qos that is not global would remove the global prefetch.
		return ch.appendQos(dst, wire.Qos{Messages: c.globalAtBroker, Global: true})
	}
	return ch.appendQos(dst, wire.Qos{Messages: c.consumerPrefetch})
}

// countQosOK reports the rejection that a qos-ok completes, if there is one. If the broker's basic.cancel has crossed the rejection,
// the operator hears that the outcome is unknown.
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

// dropUnsentRejects forgets the rejections that are never sent. The operator then
// hears that the outcome is unknown.
func (h *held) dropUnsentRejects() {
	h.pendingRejects = slices.DeleteFunc(h.pendingRejects, pendingReject.isUnsent)
}
