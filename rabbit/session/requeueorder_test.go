package session

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

const noLeaseLine = "log: a message goes back to its queue: its lease cannot be acquired"

func TestLineGoesBackAsAWholeAfterAPauseWithoutCredit(t *testing.T) {
	o := consuming(t, "jobs", each(5))
	o.rule.Requeue = true
	o.deliver("a1", "a2", "b1", "a3", "c1")
	o.busy("a1", "b1")
	o.pass(time.Second)
	o.busy("c1")
	o.forget()
	o.pass(ruleWait - time.Second - 1)
	o.pass(1)
	o.pass(100*time.Millisecond - 1)
	o.expect("a later job of the line may still be on its way")
	o.pass(1)
	o.expect("all lines whose wait is over share one frame",
		"stop a1", "stop b1", "stop c1", noLeaseLine, noLeaseLine, noLeaseLine, "broker: requeue up to 5")
	o.expectCalls("a2", "Requeuing", "Abandon")
	assert.Zero(t, o.HeldBytes(), "bytes are still held")
}

func TestLineGoesBackWithoutTheJobsOfOtherTargets(t *testing.T) {
	o := consuming(t, "jobs", each(5))
	o.deliver("a1", "b1", "a2")
	o.Waits(o.awaited["a1"], fence.ErrElsewhere)
	o.pass(ruleWait)
	o.forget()
	o.pass(creditPause)
	o.expect("no range includes the job that stays", "stop a1", noLeaseLine, "broker: requeue up to 1", "broker: requeue 3")
}

func TestWhenAWaitingJobGoesBack(t *testing.T) {
	const never, quarter = 24 * time.Hour, 15 * time.Minute
	forbidden := &leaseclient.Error{Code: leaseclient.CodePolicyDenied}
	outage := &leaseclient.Error{Code: leaseclient.CodeUnavailable}
	for name, c := range map[string]struct {
		cause         error
		requeue       bool
		deliveryCount int
		stays         time.Duration
	}{
		"a busy target, before the consumer timeout": {errBusy, false, 2*ruleReturns - 1, quarter},
		"a busy target, after too many returns":      {errBusy, false, 2 * ruleReturns, never},
		"an outage":                                  {outage, false, 0, quarter},
		"a lease that is never granted":              {forbidden, false, 0, ruleWait},
		"such a lease, after a return":               {forbidden, false, 1, quarter},
		"a job for another replica":                  {fence.ErrElsewhere, false, 0, ruleWait},
		"the rule asks for returns":                  {errBusy, true, ruleReturns - 1, ruleWait},
		"the rule has had its returns":               {errBusy, true, ruleReturns, quarter},
	} {
		o := consuming(t, "jobs", each(1))
		o.rule.Requeue = c.requeue
		o.deliverMessage(message{name: "a1", headers: deliveryCount(c.deliveryCount), redelivered: c.deliveryCount > 0})
		o.answer("a1", c.cause)
		o.pass(c.stays - 1)
		o.pass(1)
		o.pass(creditPause - 1)
		assert.True(t, o.HasJobs(), "%s: the job goes back early", name)
		o.pass(1)
		assert.Equal(t, c.stays == never, o.HasJobs(), "%s: the job stays", name)
	}
}

func TestWaitIsCountedFromTheFirstAttempt(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.rule.Requeue = true
	o.deliver("a1")
	o.answer("a1", errBusy)
	o.pass(ruleWait / 2)
	o.answer("a1", errBusy)
	o.pass(ruleWait / 2)
	o.pass(creditPause)
	assert.False(t, o.HasJobs(), "the second attempt has made the wait longer")
}

func TestJobOfAStreamNeverGoesBack(t *testing.T) {
	o := consuming(t, "jobs", each(5))
	o.consume("more", "d")
	o.deliverMessage(message{name: "a1", headers: offset()})
	o.busy("a1")
	o.forget()
	o.pass(maxWait)
	o.pass(creditPause)
	o.request(cancel("c"))
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("RabbitMQ would close the connection", "broker: cancel c", "stop a1", "worker: cancel-ok")

	o.deliverMessage(message{name: "b1", consumer: "d"})
	o.grant("b1")
	o.forget()
	o.settle(ackUpTo(1))
	o.expect("no range includes the message that is left", "broker: ack 2")
}

func TestJobThatAFullWorkerCannotTakeGoesBackWithoutAWarning(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.hand("a1")
	o.deliver("b1", "a2")
	o.pass(ruleWait - time.Second/2)
	o.deliver("c1")
	o.pass(time.Second / 2)
	o.pass(creditPause)
	o.expect("a new job stays, and so does one behind the worker's own", "broker: requeue 2")
	o.pass(time.Second/2 - creditPause)
	o.pass(creditPause)
	o.expect("the new job goes back after a second", "broker: requeue 4")
}

func TestJobOfBasicGetGoesBackWithoutAPause(t *testing.T) {
	o := newOwner(t)
	o.rule.Requeue = true
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.busy("a1")
	o.pass(time.Second)
	o.get("jobs")
	o.forget()
	o.pass(ruleWait - time.Second)
	o.expect("the job stays while a request is open")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.pass(time.Second)
	o.expect("the broker sends nothing by itself", "worker: get-empty", "worker: get-empty", noLeaseLine, "broker: requeue 1")
}

func TestHeldJobsOfACancelledConsumerGoBackBehindItsLastDelivery(t *testing.T) {
	o := consuming(t, "jobs", each(5))
	o.deliver("a1")
	o.forget()
	o.request(cancel("c"))
	o.due["a2"] = o.now.Add(time.Hour)
	o.deliver("a2")
	o.expect("more deliveries may come", "broker: cancel c", "stop a1")
	assert.Zero(t, o.HeldBytes(), "their bytes are kept")
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("all go back together", "worker: cancel-ok", "broker: requeue up to 2")
}

// withParkedJob returns an owner whose worker has a1 and b1, and has cancelled its consumer before it got a2.
func withParkedJob(t *testing.T) *owner {
	o := consuming(t, "jobs", each(2))
	o.hand("a1", "b1")
	o.deliver("a2")
	o.request(cancel("c"))
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("the earlier job of the target may still go back", "broker: cancel c", "worker: cancel-ok")
	return o
}

func TestHeldJobOfACancelledConsumerWaitsForTheEarlierOneOfItsTarget(t *testing.T) {
	o := withParkedJob(t)
	o.settle(ack(1))
	o.expect("the earlier job is done", "broker: ack 1", "broker: requeue 3")

	o = withParkedJob(t)
	o.settle(requeue(2))
	o.expect("another target goes back", "broker: requeue 2")
	assert.True(t, o.settle(requeue(1))[0].Use.Requeue, "the answer needs no lease")
	o.expect("the earlier job goes back, too", "broker: requeue up to 3")
	o.expectCalls("a1", "HandOut", "Requeuing", "Done")

	o = consuming(t, "jobs", each(2))
	o.hand("a1", "a2")
	o.deliver("a3")
	o.broker(cancel("c"))
	o.forget()
	o.settle(ack(1))
	o.expect("one of two earlier jobs is done", "broker: ack 1")

	o = withParkedJob(t)
	o.consume("jobs", "d")
	o.expect("a new consumer gets it before later jobs", "broker: requeue 3", "broker: consume jobs as d")

	o = withParkedJob(t)
	o.get("jobs")
	o.expect("so does basic.get", "broker: requeue 3", "broker: get")
}

func TestJobThatTheWorkerPutsBackTakesItsLineAlongOnlyWithAPrefetchOfOne(t *testing.T) {
	for name, c := range map[string]struct {
		prefetch wire.Qos
		headers  []byte
		along    bool
	}{
		"a prefetch of one":         {each(1), nil, true},
		"a shared prefetch of one":  {shared(1), nil, true},
		"a prefetch of two":         {each(2), nil, false},
		"a return would be counted": {each(1), deliveryCount(1), false},
		"a stream":                  {each(1), offset(), false},
	} {
		o := consuming(t, "jobs", c.prefetch)
		for _, job := range []string{"a1", "a2", "b1"} {
			o.deliverMessage(message{name: job, headers: c.headers, redelivered: bytes.Equal(c.headers, deliveryCount(1))})
		}
		o.grant("a1")
		o.settle(requeue(1))
		assert.Equal(t, c.along, o.jobs["a2"].arrival.gone, "%s: the later job goes back", name)
		assert.Equal(t, c.along, o.lines[len(o.lines)-2] == "broker: requeue up to 2", "%s: both share a frame in %q", name, o.lines)
		o.expectCalls("b1")
	}

	o := consuming(t, "jobs", each(1))
	o.deliver("-1", "-2")
	o.settle(requeue(1))
	o.expect("messages without a target are no line", "worker: -1 as 1", "broker: requeue 1", "worker: -2 as 2")
}

func TestLongLineIsRequeuedInFramesWhoseOrderTheQueueKeeps(t *testing.T) {
	const jobs = 70
	o := consuming(t, "jobs", each(jobs))
	for range jobs {
		o.deliver("a1")
	}
	o.request(cancel("c"))
	o.forget()

	o.broker(named(wire.BasicCancelOK, "c"))

	o.expect("a quorum queue sorts 32 messages of one frame",
		"worker: cancel-ok", "broker: requeue up to 32", "broker: requeue up to 64", "broker: requeue up to 70")
}
