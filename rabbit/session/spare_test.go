package session

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

const cancelSpare = "broker: cancel spare no-wait"

// startSpare are the lines of a spare consumer for a worker with a prefetch of one.
var startSpare = []string{"broker: qos 1", "broker: consume jobs as spare", "broker: qos 1"}

// withSpare returns an owner whose worker has a prefetch of one, and whose only job a1 waits for a busy target.
func withSpare(t *testing.T, lookAhead int) *owner {
	o := consuming(t, "jobs", each(1))
	o.rule.LookAhead = lookAhead
	o.deliver("a1")
	o.expect("no credit before the target is known to be busy", "await a1")
	o.busy("a1")
	o.expect("credit for the job that waits", startSpare...)
	return o
}

func (o *owner) deliverSpare(name string) { o.deliverMessage(message{name: name, consumer: o.spare}) }

// hasSpare reports whether the first consumer of jobs has a spare one.
func (o *owner) hasSpare() bool { return o.ch.consumers.leased[0].spare != "" }

// fill delivers jobs of the busy target a for as long as the sidecar asks for more, and returns their number.
func (o *owner) fill() (n int) {
	for ; o.hasSpare(); n++ {
		require.Less(o.t, n, 100, "the credit has no end")
		o.deliverSpare("a2")
	}
	return n
}

func TestSpareConsumerTakesOneMessageForTheWorkersConsumer(t *testing.T) {
	o := withSpare(t, 10)
	o.advance()
	o.expect("one spare consumer is enough")
	o.deliverSpare("b1")
	o.grant("b1")
	o.expect("the worker gets the job under its own consumer's tag", "await b1", cancelSpare, "worker: b1 as 1", "stop a1")
	o.answer("a1", errBusy)
	o.settle(ack(1))
	o.expect("the waiting job is tried first", "broker: ack 2", "await a1")

	first := o.spare
	o.busy("a1")
	o.expect("the waiting job still fills the prefetch", startSpare...)
	assert.Equal(t, []string{sparePrefix + "1.000000000002", sparePrefix + "1.000000000003"}, []string{first, o.spare},
		"the tags sort by age")
	o.deliverMessage(message{name: "a2", consumer: first})
	o.expect("a late delivery to the first spare consumer does not use up the second one")
	o.deliverSpare("a3")
	o.expect("a job of the busy line does", append([]string{cancelSpare}, startSpare...)...)
}

func TestSpareConsumerEndsBeforeRecover(t *testing.T) {
	o := withSpare(t, 10)
	o.request(method(wire.BasicRecover, 1))
	o.expect("the requeued job goes to the worker's consumer alone", cancelSpare, "broker: recover", "stop a1")
}

func TestSpareConsumerIsStartedOnlyWhenTheBrokerSendsNothingMore(t *testing.T) {
	o := consuming(t, "jobs", each(2))
	o.rule.LookAhead = 10
	o.hand("b1")
	o.settle(ack(1))
	o.deliver("a1")
	o.busy("a1")
	assert.False(t, o.hasSpare(), "the consumer itself has room at the broker")
	o.hand("c1")
	assert.True(t, o.hasSpare(), "the worker has one job, and room for another")
	o.deliverSpare("d1")
	assert.False(t, o.hasSpare(), "a job is coming for that room")
	o.settle(ack(2))
	assert.False(t, o.hasSpare(), "the acknowledgement has made room at the broker")
}

func TestNoCreditWhereItWouldNotHelp(t *testing.T) {
	outage := &leaseclient.Error{Code: leaseclient.CodeUnavailable}
	for name, c := range map[string]struct {
		play   func(*owner)
		credit bool
	}{
		"a wait that ends":    {func(o *owner) { o.deliver("a1"); o.busy("a1"); o.answer("a1", errBusy) }, true},
		"for another replica": {func(o *owner) { o.deliver("a1"); o.answer("a1", fence.ErrElsewhere) }, true},
		"a denied lease": {func(o *owner) {
			o.deliver("a1")
			o.answer("a1", &leaseclient.Error{Code: leaseclient.CodePolicyDenied})
		}, true},
		"a slow store":           {func(o *owner) { o.deliver("a1"); o.answer("a1", errBusy) }, false},
		"an outage":              {func(o *owner) { o.deliver("a1"); o.busy("a1"); o.answer("a1", outage) }, false},
		"a stream":               {func(o *owner) { o.deliverMessage(message{name: "a1", headers: offset()}); o.busy("a1") }, false},
		"full memory":            {func(o *owner) { o.rules.Memory = &memory{full: true}; o.deliver("a1"); o.busy("a1") }, false},
		"returns by the rule":    {func(o *owner) { o.requeued(2*ruleReturns - 1) }, true},
		"too many returns":       {func(o *owner) { o.requeued(2 * ruleReturns) }, false},
		"a rule without returns": {func(o *owner) { o.rules.Returns = 0; o.requeued(0) }, true},
	} {
		o := consuming(t, "jobs", each(1))
		o.rule.LookAhead = 10
		c.play(o)
		o.pass(spareLife)
		assert.Equal(t, c.credit, o.hasSpare(), "%s: credit", name)
	}

	o := newOwner(t)
	o.rule.LookAhead = 10
	o.request(each(1).Append(nil, 1))
	o.request(consumeWith("jobs", "c", exclusive|noWait))
	o.deliver("a1")
	o.busy("a1")
	assert.False(t, o.hasSpare(), "the broker refuses a second consumer beside an exclusive one")
}

// requeued delivers a job of a busy target whose rule asks for returns.
func (o *owner) requeued(returns int) {
	o.rule.Requeue = true
	o.deliverMessage(message{name: "a1", headers: deliveryCount(returns), redelivered: true})
	o.busy("a1")
}

func TestCreditEndsWhenLostJobsBarTooManyTargets(t *testing.T) {
	o := withSpare(t, 10)
	for i, name := range []string{"b1", "c1", "d1", "e1"} {
		require.True(t, o.hasSpare(), "credit with %d barred targets", i)
		o.deliverSpare(name)
		o.answer(name, fence.ErrElsewhere)
	}
	assert.False(t, o.hasSpare(), "credit with three more barred targets than the prefetch")
}

func TestNoCreditWhileADeliveryArrives(t *testing.T) {
	o := withSpare(t, 10)
	frames := o.frames(message{name: "b1", consumer: o.spare})
	o.broker(frames[0])
	o.expect("the next spare consumer would come too early")
}

func TestLookAheadDoublesAfterAPauseAndStartsAgainAfterAMinute(t *testing.T) {
	o := withSpare(t, 100)
	assert.Equal(t, 4, o.fill(), "the first reach")
	o.pass(500*time.Millisecond - 1)
	o.advance()
	assert.Zero(t, o.fill(), "within the pause")
	o.pass(1)
	o.advance()
	assert.Equal(t, 4, o.fill(), "the second reach")

	for idle, reach := range map[time.Duration]int{time.Minute: 8, time.Minute + 1: 4} {
		r, from := o.ch.held.reach, &source{lookAhead: 100}
		r.note(o.now.Add(idle), false, false)
		assert.Equal(t, reach, r.jobs(from), "the reach when no target was busy for %v", idle)
	}
}

func TestLookAheadEndsAtTheBoundOfTheRule(t *testing.T) {
	o := withSpare(t, 4)
	assert.Equal(t, 4, o.fill(), "the rule's bound")
	o.pass(reachPause)
	o.pass(reachPause)
	assert.Zero(t, o.fill(), "beyond the bound")
	assert.Zero(t, o.ch.held.reach.doublings, "the reach grows in vain")
}

func TestSpareConsumerEndsBeforeItsConsumerAndBeforeJobsGoBack(t *testing.T) {
	o := withSpare(t, 10)
	o.request(cancel("c"))
	o.expect("the spare consumer could become the single active one", cancelSpare, "broker: cancel c", "stop a1")
	o.broker(named(wire.BasicCancelOK, "c"))
	o.deliverSpare("b1")
	o.expect("its late delivery goes back, too", "worker: cancel-ok", "broker: requeue 1", "broker: requeue 2")

	o = withSpare(t, 10)
	o.deliverSpare("a2")
	o.forget()
	o.pass(maxWait)
	o.expect("no credit in the pause", cancelSpare)
	o.pass(creditPause)
	o.expect("one frame keeps no order between two consumers", "stop a1", noLeaseLine, "broker: requeue up to 1", "broker: requeue 2")

	o = consuming(t, "jobs", each(2))
	o.rule.LookAhead, o.rule.KeepChannel = 10, true
	o.hand("b1")
	o.deliver("a1")
	o.busy("a1")
	o.forget()
	o.lose("b1", false)
	o.expect("a job that goes back must not come to the spare consumer", cancelSpare, "broker: requeue 1")
}

func TestSharedPrefetchIsRaisedByTheJobsThatWait(t *testing.T) {
	o := newOwner(t)
	o.rule.LookAhead = 2
	o.consume("plain", "first")
	o.request(each(100).Append(nil, 1))
	o.request(shared(1).Append(nil, 1))
	o.consume("jobs", "c")
	o.deliver("a1")
	o.forget()
	o.busy("a1")
	o.expect("one job waits", "broker: qos 2 shared")
	o.deliver("a2", "a3")
	o.expect("the look-ahead bounds the credit", "broker: qos 3 shared")
	o.due["b1"] = o.now.Add(time.Hour)
	o.deliver("b1")
	o.expect("a countdown has credit beside the look-ahead", "broker: qos 4 shared")
	o.consume("plain", "p")
	o.expect("a new consumer starts with the worker's own prefetch",
		"broker: qos 1 shared", "broker: consume plain as p", "broker: qos 4 shared")

	o.rules.Memory = &memory{full: true}
	o.due["b2"] = o.due["b1"]
	o.deliver("b2")
	o.expect("full memory allows no more credit")
	o.grant("a1")
	o.expect("but the credit shrinks", "worker: a1 as 1", "broker: qos 3 shared")
}

func TestSpareConsumerServesWhereTheBrokerDeniesASharedPrefetch(t *testing.T) {
	o := consuming(t, "jobs", shared(1))
	o.rule.LookAhead = 2
	o.consume("more", "d")
	o.forget()
	o.deliver("a1")
	o.busy("a1")
	o.expect("the shared prefetch is not lifted",
		"await a1", "broker: qos 1 shared", "broker: consume jobs as spare", "broker: qos 2 shared")
	o.deliverMessage(message{name: "a2", consumer: "d"})
	o.busy("a2")
	assert.True(t, o.hasSpare(), "credit with one job beyond the prefetch")
	o.deliverMessage(message{name: "a3", consumer: "d"})
	o.pass(spareLife)
	assert.False(t, o.hasSpare(), "the jobs of all consumers count against the look-ahead")
}

func TestSidecarSendsFurtherGetsWithinTheLookAhead(t *testing.T) {
	o := newOwner(t)
	o.rule.LookAhead = 2
	o.request(shared(1).Append(nil, 1))
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.forget()
	o.busy("a1")
	for n := range 2 {
		o.advance()
		o.expect("one request at a time, and the shared prefetch stays", "broker: get")
		o.deliverMessage(message{name: fmt.Sprint("a", n+2), get: true})
	}
	o.expect("the look-ahead is used up")
	o.get("jobs")
	o.advance()
	o.expect("a second request of the worker has room for one more", "broker: get")
}

func TestSpareConsumerFollowsTheKindOfPrefetch(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.request(shared(5).Append(nil, 1))
	o.rule.LookAhead = 2
	o.deliver("a1")
	o.forget()
	o.busy("a1")
	o.expect("both kinds: the shared prefetch is set again", append(startSpare, "broker: qos 6 shared")...)

	o = consuming(t, "jobs", shared(1))
	o.request(each(1).Append(nil, 1))
	o.rule.LookAhead = 2
	o.deliver("a1")
	o.expect("a broker without global QoS has given the consumer a prefetch of one", "broker: qos 1", "await a1")
	o.busy("a1")
	o.expect("the worker has dropped the shared prefetch", startSpare...)
}

func TestEachConsumerHasItsOwnLookAhead(t *testing.T) {
	o := withSpare(t, 1)
	o.consume("more", "d")
	o.deliverMessage(message{name: "a2", consumer: "d"})
	assert.True(t, o.hasSpare(), "the job of another consumer has ended the credit")
}

func TestEndedChannelKeepsNoOtherFromItsFrames(t *testing.T) {
	o := newOwner(t)
	other := o.Open(2)
	o.Requests(other, wire.AppendGet(nil, 2, "jobs"))
	o.consume("jobs", "c")
	o.deliver("a1")
	o.Advance(other)
	o.Refuse(other)
	o.forget()
	o.broker(cancel("c"))
	o.expect("the job of the cancelled consumer goes back", "worker: cancel c", "stop a1", "broker: cancel c no-wait", "broker: requeue 1")
}

func TestJobsOfSpareConsumersGoBackOneByOne(t *testing.T) {
	o := withSpare(t, 2)
	require.Equal(t, 2, o.fill(), "the jobs of spare consumers")
	o.grant("a1")
	o.settle(ack(1))
	o.grant("a2")
	o.forget()
	o.settle(requeue(2))
	o.expect("one frame keeps no order between two consumers", "broker: requeue 2", "broker: requeue 3")
}

func TestSpareConsumerOutlivesADeliveryInFlight(t *testing.T) {
	o := withSpare(t, 10)
	o.grant("a1")
	o.pass(spareLife - 1)
	o.expect("a quorum queue would requeue a delivery that crosses the cancel", "worker: a1 as 1")
	require.True(t, o.ch.Holds(), "the channel needs ticks")

	o.pass(1)
	o.expect("a worker with a long job gets no further one", cancelSpare)
}

func TestLineMakesRoomForAMissingJobOnlyWithoutALookAhead(t *testing.T) {
	for name, c := range map[string]struct {
		prefetch       uint16
		returns        int
		served, leaves bool
	}{
		"a full prefetch":         {1, 1, false, true},
		"room in the prefetch":    {2, 0, false, false},
		"two counted returns":     {1, 2, false, false},
		"a served spare consumer": {1, 0, true, false},
	} {
		o := consuming(t, "jobs", each(c.prefetch))
		o.rule.LookAhead = 10
		o.deliverMessage(message{name: "a1", headers: deliveryCount(c.returns), redelivered: true})
		o.busy("a1")
		if c.served {
			o.deliverSpare("a2")
		}

		o.Waits(o.awaited["a1"], leaseclient.ErrJobMissing)
		o.advance()

		assert.Equal(t, c.leaves, !o.HasJobs(), name)
	}
}

func TestJobsOfAStoppedTargetWaitBesideTheLookAheadUpToABound(t *testing.T) {
	o := withSpare(t, 4)
	o.Waits(o.awaited["a1"], fence.ErrTargetStopped)

	for range 30 {
		for o.pass(reachPause); o.hasSpare(); {
			o.deliverSpare("a2")
		}
	}

	assert.Len(t, o.ch.held.queue, 1+4+maxStopped)
}

func TestCopiedDeliveryCountDoesNotStopTheLookAhead(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.rule.LookAhead = 10

	o.deliverMessage(message{name: "a1", headers: deliveryCount(maxCounted)})
	o.busy("a1")

	assert.True(t, o.hasSpare(), "the queue has not counted a return of a first delivery")
}

func TestJobOfAnUnneededSpareConsumerSoonGoesToOtherReplicas(t *testing.T) {
	o := withSpare(t, 10)
	o.grant("a1")
	o.deliverSpare("b1")
	o.forget()

	o.pass(shortestStay - 1)
	o.pass(1)
	o.expect("a short job would have made room by now")

	o.pass(creditPause)
	o.expect("the worker is still full", "broker: requeue 2")
}
