package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

var errCancelled = &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Err: jobs.ErrCancelled}

// withCancelledJob returns an owner whose worker has the cancelled job a1, and b1.
func withCancelledJob(t *testing.T, prefetch wire.Qos) *testLoop {
	o := consuming(t, "jobs", prefetch)
	o.rule.KeepChannel = true
	o.rule.OnePerKey = true
	o.broker(method(wire.BasicQosOK))
	o.handOut("a1", "b1")
	o.jobs["a1"].cancelled = true
	return o
}

func TestCancelledJobAtTheWorkerIsRejectedWithAProbe(t *testing.T) {
	for unchanged, prefetch := range map[string]wire.Qos{"broker: qos 2": consumerPrefetch(2), "broker: qos 2 shared": globalPrefetch(2)} {
		o := withCancelledJob(t, prefetch)

		assert.Equal(t, []Loss{{ID: 1}}, o.lose("a", false))
		o.expect("the rejection", "broker: reject 1", unchanged)
		o.expectCalls("a1", "HandOut", "Cancel")

		o.broker(method(wire.BasicQosOK))
		o.expect("the worker does not get the reply")
		o.expectCalls("a1", "HandOut", "Cancel", "received")

		o.sendAnswer(ackUpTo(2))
		o.expect("the worker's acknowledgement covers only the other job", "broker: ack up to 2")
	}
}

func TestOnlyTheReplyAfterARejectionConfirmsIt(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(2))
	o.request(consumerPrefetch(3).Append(nil, 1))
	o.lose("a", false)
	o.forget()

	o.broker(method(wire.BasicQosOK))
	o.expect("the reply to the worker", "worker: qos-ok")
	o.expectCalls("a1", "HandOut", "Cancel")

	o.broker(method(wire.BasicQosOK))
	o.expectCalls("a1", "HandOut", "Cancel", "received")
}

func TestLaterJobsStayHeldBehindACancelledOne(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(3))
	o.deliver("a2")
	o.forget()

	o.lose("a", false)

	assert.Contains(t, o.lines, "await a2")
	o.expectCalls("a2")
}

func TestCancelledJobThatIsHeldIsRejected(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.broker(method(wire.BasicQosOK))
	o.deliverMessage(message{name: "a1", redelivered: true, headers: deliveryCount(15)})
	o.jobs["a1"].cancelled = true
	o.forget()

	o.AwaitEnded(o.awaited["a1"], errCancelled)

	assert.Empty(t, Of(o.ch).held.actions.AtRisk, "the alert for a job that its queue may drop")
	o.advance()
	o.expect("the rejection", "broker: reject 1", "broker: qos 1")
	o.broker(method(wire.BasicQosOK))
	o.expectCalls("a1", "Cancel", "received")
	assert.Zero(t, o.HeldBytes())
}

func TestCancelledJobIsLeftToItsNextReceiverIfItsChannelEnds(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(2))
	o.jobs["a1"].arrival.Decision.KeepChannel = false

	assert.Equal(t, closesChannel, o.lose("a", false))
	Of(o.ch).Drop()

	o.expectCalls("a1", "HandOut", "Requeuing", "Abandon")
}

func TestCancelledJobIsLeftToItsNextReceiverIfTheBrokerHasEndedItsConsumer(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(2))
	o.broker(cancel("c"))
	o.forget()

	assert.Equal(t, []Loss{{ID: 1, Requeued: []uint64{1}}}, o.lose("a", false))

	o.expectCalls("a1", "HandOut", "Requeuing")
}

func TestCancelledDeferredJobIsRequeuedIfTheBrokerCancelledItsConsumer(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.deliverMessage(withRequeues("a1", maxWaitRequeues))
	o.busy("a1")
	o.broker(cancel("c"))
	o.pass(time.Second)
	o.jobs["a1"].cancelled = true
	o.forget()

	o.answer("a1", errCancelled)

	o.expect("the next receiver rejects the job", "broker: requeue 1")
}

func TestRejectionThatCrossesTheBrokersCancelIsNotReported(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(2))
	o.lose("a", false)

	o.broker(cancel("c"))
	o.broker(method(wire.BasicQosOK))

	o.expectCalls("a1", "HandOut", "Cancel")
	assert.Empty(t, Of(o.ch).held.pendingRejects)
}

func TestUnsentRejectionIsNotConfirmed(t *testing.T) {
	o := withCancelledJob(t, consumerPrefetch(2))
	o.LeaseLost(o.jobs["a1"].ref, false)

	o.broker(method(wire.BasicRecoverOK))

	assert.NotContains(t, o.lines, "broker: qos 2")
	assert.Empty(t, Of(o.ch).held.pendingRejects)
}
