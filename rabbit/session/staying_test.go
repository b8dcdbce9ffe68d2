package session

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// returned is a job that its quorum queue has counted so many returns of.
func returned(name string, returns int) message {
	return message{name: name, headers: deliveryCount(returns), redelivered: true}
}

// withStayingJob returns an owner whose worker has cancelled its consumer, while a1 waits for a busy target.
func withStayingJob(t *testing.T) *owner {
	o := consuming(t, "jobs", each(2))
	o.deliverMessage(returned("a1", maxCounted))
	o.busy("a1")
	o.deliver("b1")
	o.request(cancel("c"))
	o.forget()
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("only the job with returns to spare goes back", "worker: cancel-ok", "broker: requeue 2")
	return o
}

func TestStayingJobGoesBackWhenItsTurnHasCome(t *testing.T) {
	o := withStayingJob(t)
	assert.Zero(t, o.HeldBytes(), "the memory of a staying job")

	o.grant("a1")

	o.expect("the worker does not get the job", "broker: requeue 1")
	o.expectCalls("a1", "Requeuing", "Abandon")
}

func TestJobStaysThatArrivesAfterTheCancel(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.request(cancel("c"))
	o.deliverMessage(returned("a1", maxCounted))
	o.forget()

	o.broker(named(wire.BasicCancelOK, "c"))

	o.expect("the job does not go back before its turn", "worker: cancel-ok")
}

func TestJobsBehindTheJobOfACrashedWorkerDoNotStay(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.deliver("a1")
	o.grant("a1")

	o.deliverMessage(returned("a2", maxCounted))

	assert.False(t, o.MustOutliveWorker())
}

func TestStayOfAJobHasAnEnd(t *testing.T) {
	o := withStayingJob(t)
	o.pass(maxWait - 1)
	o.pass(1)
	o.expect("before the consumer timeout is near")
	o.pass(creditPause)
	o.expect("after the longest wait", "stop a1", noLeaseLine, "broker: requeue 1")

	o = withStayingJob(t)
	o.answer("a1", &leaseclient.Error{Code: leaseclient.CodeAccessDenied})
	o.pass(creditPause)
	assert.False(t, o.HasJobs(), "a job stays that will never get its lease")
}

func TestStayingJobsOfAChannelAreBounded(t *testing.T) {
	o := consuming(t, "jobs", each(maxStaying+1))
	for range maxStaying + 1 {
		o.deliverMessage(returned("a1", maxCounted))
	}

	o.request(cancel("c"))

	assert.Len(t, o.ch.held.queue, maxStaying)
	assert.Len(t, o.ch.held.parked, 1)
}

func TestVacantChannelEndsWithItsLastJobOrWithTheBrokersClose(t *testing.T) {
	o := withStayingJob(t)
	o.Vacate(o.ch)
	o.grant("a1")
	assert.Equal(t, Waits, o.Reopen(1), "the channel number, until the broker has confirmed the sidecar's close")

	o = withStayingJob(t)
	o.Vacate(o.ch)
	o.broker(wire.Close{Code: 406}.Append(nil, 1, wire.ChannelClose))
	o.expect("the worker hears nothing of a channel that it has closed", "broker: close-ok", "stop a1")
	assert.Equal(t, Opens, o.Reopen(1), "the channel number")
}

func TestChannelWithOtherConsumersIsNotVacated(t *testing.T) {
	o := withStayingJob(t)

	o.consume("plain", "p")

	assert.False(t, o.MayVacate(o.ch), "the sidecar cannot requeue the message of a stream")
}

func TestPollDoesNotWaitForAJobAtRiskWhereThatCouldBlockIt(t *testing.T) {
	for name, c := range map[string]struct {
		returns int
		play    func(*owner)
		waits   bool
	}{
		"a job at risk":      {2 * maxCounted, func(*owner) {}, true},
		"fewer returns":      {2*maxCounted - 1, func(*owner) {}, false},
		"the longest wait":   {2 * maxCounted, func(o *owner) { o.pass(maxWait) }, false},
		"a lost job":         {2 * maxCounted, func(o *owner) { o.answer("a1", fence.ErrElsewhere) }, false},
		"a job in hand, too": {2 * maxCounted, func(o *owner) { o.consume("more", "c"); o.deliver("b1"); o.grant("b1") }, false},
	} {
		o := newOwner(t)
		o.get("jobs")
		job := returned("a1", c.returns)
		job.get = true
		o.deliverMessage(job)
		o.busy("a1")

		c.play(o)
		o.pass(ruleWait)

		assert.Equal(t, c.waits, !slices.Contains(o.lines, "worker: get-empty"), name)
	}
}

func TestPollBehindAStayingJobWaitsOnlyForItsPlace(t *testing.T) {
	o := newOwner(t)
	polls := func(job message) {
		o.get("jobs")
		job.get = true
		o.deliverMessage(job)
	}
	polls(returned("a2", maxCounted))
	o.busy("a2")
	o.Vacate(o.ch)
	o.ch.Resume()

	polls(returned("a1", maxCounted+1))
	o.forget()
	o.pass(getPatience - 1)
	o.expect("a job that has stayed may get an earlier place")

	o.pass(1)
	o.expect("the target is busy", "worker: get-empty")
}
