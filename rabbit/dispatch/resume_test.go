package dispatch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

// paused returns an owner whose worker has cancelled its consumer, and has finished the job a1. The
// deferred job a2 waits for its lease, and the worker has started the consumer "d".
func paused(t *testing.T, prefetch uint16, a2 message) *testLoop {
	o := consuming(t, "jobs", consumerPrefetch(prefetch))
	o.rule.OnePerKey = true
	o.handOut("a1")
	o.deliverMessage(a2)
	o.request(cancel("c"))
	o.broker(method(wire.BasicCancelOK, wire.AppendShort(nil, "c")...))
	o.sendAnswer(ack(1))
	o.consume("jobs", "d")
	o.forget()
	return o
}

func TestDeferredJobMovesToTheNextConsumerAheadOfLaterJobs(t *testing.T) {
	o := paused(t, 2, withRequeues("a2", maxWaitRequeues))
	o.deliverMessage(message{name: "a3", consumer: "d"})
	o.forget()
	deferred := o.jobs["a2"]

	o.grant("a2")
	o.grant("a2")
	require.Equal(t, "a2", string(o.body))
	o.sendAnswer(ack(2))

	o.expect("nothing is requeued", "await a2", "stop a3", "worker: a2 as 2 for d redelivered", "broker: ack 2")
	assert.Equal(t, []string{"Stay", "Requeuing", "Abandon"}, deferred.calls)
	assert.Zero(t, o.resumableBytes)
}

func TestDeferredJobWaitsForTheFirstDeliveryOfTheNextConsumer(t *testing.T) {
	o := paused(t, 2, withRequeues("a2", maxWaitRequeues))

	o.grant("a2")
	o.expect("the consumer is about to be filled")
	o.deliverMessage(message{name: "a3", consumer: "d"})

	o.expect("the deferred job goes first", "await a2")
}

func TestDeferredJobIsRequeuedIfTheNextConsumerGetsNothing(t *testing.T) {
	standby := paused(t, 2, withRequeues("a2", maxWaitRequeues))
	standby.grant("a2")
	standby.pass(firstDeliveryWait)
	standby.expect("the consumer may be a standby", "broker: requeue 2")
	assert.Zero(t, standby.JobBytes())

	drained := paused(t, 3, withRequeues("a2", maxWaitRequeues))
	drained.grant("a2")
	drained.expect("the queue could not fill the previous consumer", "broker: requeue 2")
}

func TestDeferredJobIsRequeuedIfTheNextConsumerIsFull(t *testing.T) {
	o := paused(t, 2, withRequeues("a2", maxWaitRequeues))
	for _, name := range []string{"b1", "c1"} {
		o.deliverMessage(message{name: name, consumer: "d"})
		o.grant(name)
	}
	o.forget()

	o.grant("a2")

	o.expect("another replica may be idle", "broker: requeue 2")
}

func TestDeferredJobKeepsNoMessageBeyondTheLimit(t *testing.T) {
	large := withRequeues("a2", maxWaitRequeues)
	large.size = maxResumableBytes + 1

	o := paused(t, 2, large)
	assert.Zero(t, o.JobBytes())
	o.grant("a2")

	o.expect("the job is requeued at once", "broker: requeue 2")
}

func TestJobKeepsNoMessageIfTheBrokerCancelsItsConsumer(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.deliverMessage(withRequeues("a1", maxWaitRequeues))

	o.broker(cancel("c"))

	require.Len(t, Of(o.ch).held.deferred, 1)
	assert.Zero(t, o.JobBytes())
}

type crowdedMemory struct{ Memory }

func (crowdedMemory) ShouldSpillJobs() bool   { return true }
func (crowdedMemory) JobShareExhausted() bool { return false }

func TestDeferredJobFreesItsMessageWhenMemoryIsShort(t *testing.T) {
	o := paused(t, 2, withRequeues("a2", maxWaitRequeues))
	require.Positive(t, o.JobBytes())

	o.Dispatcher.rules.Memory = crowdedMemory{}
	o.advance()

	assert.Zero(t, o.JobBytes())
}

func TestCancelDoesNotWaitForAJobBehindTheWorkersOwn(t *testing.T) {
	for name, waits := range map[string]bool{"a2": false, "b1": true} {
		o := consuming(t, "jobs", consumerPrefetch(2))
		o.rule.OnePerKey = true
		o.handOut("a1")
		o.deliverMessage(withRequeues(name, maxWaitRequeues+1))

		c, _ := Of(o.ch).PrepareCancel(cancel("c"))

		assert.Equal(t, waits, c.StartsSoon(), name)
	}
}
