package dispatch

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// consumeWith returns a basic.consume with the given bits.
func consumeWith(queue, tag string, bits byte) wire.Frame {
	return method(wire.BasicConsume, append(wire.AppendShort(wire.AppendShort([]byte{0, 0}, queue), tag), bits)...)
}

// Bits of basic.consume.
const (
	noAck     = 2
	exclusive = 4
	noWait    = 8
)

func getWithoutAck(queue string) wire.Frame {
	return method(wire.BasicGet, append(wire.AppendShort([]byte{0, 0}, queue), 1)...)
}

func TestRequestsThatWouldBypassTheFenceAreRefused(t *testing.T) {
	for name, c := range map[string]struct {
		request      wire.Frame
		transactions bool
		refusal      string
	}{
		"a consumer without acks":       {consumeWith("fenced", "c", noAck), false, "auto-ack"},
		"basic.get without an ack":      {getWithoutAck("fenced"), false, "auto-ack"},
		"the broker names the consumer": {consumeWith("fenced", "", 0), false, ""},
		"fenced acks in a transaction":  {consumeWith("fenced", "c", 0), true, ""},
		"a queue that needs no lease":   {consumeWith("plain", "", noAck|noWait), false, ""},
		"basic.get of such a queue":     {getWithoutAck("plain"), false, ""},
		"a request that cannot be read": {method(wire.BasicConsume), false, ""},
	} {
		o := newTestLoop(t)
		if c.transactions {
			o.SelectTransactions(o.ch)
		}
		r := o.request(c.request)
		assert.Equal(t, c.refusal == "", r.Refusal == "", "%s: the refusal is %q", name, r.Refusal)
		assert.Contains(t, r.Refusal, c.refusal, name)
		assert.EqualValues(t, c.request, r.Frames, "%s: the frames, which observe mode sends all the same", name)
	}
}

func TestConsumerWithoutTagOrReplyGetsLeasedJobs(t *testing.T) {
	const tag = generatedTagPrefix + "000000000001"
	o := consuming(t, "plain", consumerPrefetch(1))

	o.request(consumeWith("jobs", "", noWait))
	o.deliverMessage(message{name: "a1", consumer: tag})
	o.grant("a1")

	o.expect("the sidecar chooses the tag", "broker: consume jobs as "+tag, "await a1", "worker: a1 as 1 for "+tag)
}

func TestConsumersAndPendingRequestsAreBounded(t *testing.T) {
	for name, request := range map[string]func(n int) wire.Frame{
		"consumers":         func(n int) wire.Frame { return consumeWith("plain", strconv.Itoa(n), noWait) },
		"basic.get of jobs": func(int) wire.Frame { return wire.AppendGet(nil, 1, "jobs") },
	} {
		o := newTestLoop(t)
		if name == "basic.get of jobs" {
			// While a job is held, the broker is not asked.
			o.get("jobs")
			o.deliverMessage(message{name: "a1", get: true})
			o.grant("a1")
			o.get("jobs")
			o.deliverMessage(message{name: "b1", get: true})
		} else {
			Of(o.ch).HandleRequest(request(0))
		}
		for n := 1; n < maxConsumers; n++ {
			require.Empty(t, Of(o.ch).HandleRequest(request(n)).Refusal, "%s: within the bound", name)
		}
		assert.Contains(t, Of(o.ch).HandleRequest(request(maxConsumers)).Refusal, "at most 4096", name)
	}
}

func TestConsumerOfJobsWithoutAPrefetchGetsThatOfTheSidecar(t *testing.T) {
	o := newTestLoop(t)
	o.request(consumeWith("jobs", "c", 0))
	o.expect("later consumers keep their unlimited prefetch", "broker: qos 8", "broker: consume jobs as c", "broker: qos 0")
	o.broker(method(wire.BasicQosOK), named(wire.BasicConsumeOK, "c"), method(wire.BasicQosOK))
	o.expect("the worker gets only its own answer", "worker: consume-ok")
	o.deliver("a1")
	assert.True(t, o.jobs["a1"].arrival.NoPrefetch(), "the job says that its worker has set no prefetch")

	for _, prefetch := range []wire.Qos{consumerPrefetch(1), globalPrefetch(1), consumerPrefetch(2), globalPrefetch(2)} {
		o = newTestLoop(t)
		o.request(prefetch.Append(nil, 1))
		o.forget()
		o.consume("jobs", "c")
		o.expect("the worker's own prefetch stays", "broker: consume jobs as c")
		o.deliver("a1")
		assert.False(t, o.jobs["a1"].arrival.NoPrefetch(), "no prefetch with %+v", prefetch)
		assert.Equal(t, prefetch.Messages == 1, o.jobs["a1"].arrival.PrefetchOne(), "a prefetch of one with %+v", prefetch)
	}
}

func TestEmptyNameMeansTheQueueThatWasDeclaredLast(t *testing.T) {
	o := newTestLoop(t)
	o.request(wire.AppendPassiveQueue(nil, 1, ""))
	o.broker(named(wire.QueueDeclareOK, "jobs"))
	o.consume("", "c")
	o.forget()
	o.deliver("a1")
	o.expect("the message is a job of that queue", "await a1")
}

func TestSidecarAsksForTheAnswerToACancel(t *testing.T) {
	o := consuming(t, "plain", consumerPrefetch(1))
	o.request(wire.AppendCancel(nil, 1, "unknown"))
	o.request(wire.AppendCancel(nil, 1, "c"))
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("the worker has not asked for the answer", "broker: cancel unknown no-wait", "broker: cancel c")

	o.consume("plain", "d")
	o.forget()
	o.request(cancel("d"))
	o.broker(named(wire.BasicCancelOK, "d"), method(wire.BasicCancelOK))
	o.expect("the worker gets the answer that it has asked for, and a broken one",
		"broker: cancel d", "worker: cancel-ok", "worker: cancel-ok")
}

func TestSidecarConfirmsTheBrokersCancelOfAConsumerOfJobs(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.consume("plain", "p")
	o.handOut("a1")
	o.broker(cancel("p"), cancel("unknown"), cancel(lookAheadTagPrefix+"1.2"))
	o.expect("other consumers are not confirmed", "worker: cancel p", "worker: cancel unknown")
	o.broker(cancel("c"))
	o.expect("the broker would deliver to the consumer again", "worker: cancel c", "broker: cancel c no-wait")

	o = consuming(t, "jobs", consumerPrefetch(1))
	o.handOut("a1")
	o.request(wire.AppendCancel(nil, 1, "c"))
	o.broker(cancel("c"), named(wire.BasicCancelOK, "c"))
	o.expect("the worker's cancel is on its way already", "broker: cancel c", "worker: cancel c")
}

func TestLateDeliveryBelongsToTheEndedConsumer(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.request(wire.AppendCancel(nil, 1, "c"))
	o.consume("plain", "c")
	o.forget()
	o.deliver("a1")
	o.broker(named(wire.BasicCancelOK, "c"))
	o.expect("a job before the answer is for the cancelled consumer", "broker: requeue 1")
	o.deliver("b1")
	o.expect("a message behind the answer is for the new consumer with that tag", "worker: b1 as 1")

	o = consuming(t, "jobs", consumerPrefetch(1))
	o.broker(cancel("c"))
	for n := range maxEnded - 1 {
		o.consume("plain", strconv.Itoa(n))
		o.broker(cancel(strconv.Itoa(n)))
	}
	o.forget()
	o.deliver("a1")
	o.expect("the channel remembers the latest consumers", "broker: requeue 1")
	o.consume("plain", "last")
	o.broker(cancel("last"))
	assert.Nil(t, Of(o.ch).consumers.Source("c"), "the channel remembers more than %d consumers", maxEnded)
}

func TestRecoverRequeuesEverythingUpToRecoverOK(t *testing.T) {
	for m, answer := range map[wire.Method][]string{wire.BasicRecover: {"worker: recover-ok"}, wire.BasicRecoverAsync: nil} {
		o := consuming(t, "jobs", consumerPrefetch(2))
		o.handOut("a1")
		o.deliver("b1")
		o.forget()
		o.request(method(m, 1))
		o.expect("the sidecar always asks for an answer", "broker: recover", "stop b1")
		o.expectCalls("a1", "HandOut", "Requeuing", "Done")
		o.deliver("c1")
		o.broker(method(wire.BasicRecoverOK))
		o.expect("the broker has put back what came before its answer", answer...)
		o.deliver("d1")
		o.grant("d1")
		o.expect("later deliveries are jobs", "await d1", "worker: d1 as 2")
	}
}

func TestObserveModeChangesNothingAndShowsEachDelivery(t *testing.T) {
	for name, c := range map[string]struct {
		prefetch wire.Qos
		request  wire.Frame
		seen     traffic.Consumer
	}{
		"no prefetch":       {consumerPrefetch(0), consumeWith("plain", "c", noWait|noAck), traffic.Consumer{AutoAck: true, NoPrefetch: true}},
		"a prefetch":        {consumerPrefetch(1), consumeWith("plain", "c", noWait), traffic.Consumer{}},
		"a shared prefetch": {globalPrefetch(1), consumeWith("plain", "c", noWait), traffic.Consumer{}},
		"basic.get":         {consumerPrefetch(0), wire.AppendGet(nil, 1, "plain"), traffic.Consumer{}},
	} {
		o := newTestLoop(t)
		var seen []traffic.Consumer
		o.rules.Observe = true
		o.rules.OnObservedDelivery = func(_ *session.Channel, _ wire.Delivery, from traffic.Consumer) { seen = append(seen, from) }
		o.request(c.prefetch.Append(nil, 1))
		o.request(c.request)
		o.deliverMessage(message{name: "a1", get: c.request.Method() == wire.BasicGet})
		o.deliverMessage(message{name: "b1", consumer: "unknown"})
		c.seen.Queue = "plain"
		assert.Equal(t, []traffic.Consumer{c.seen}, seen, name)

		o.forget()
		o.request(wire.AppendCancel(nil, 1, "c"))
		o.request(method(wire.BasicRecoverAsync, 1))
		o.expect("no request asks for an answer", "broker: cancel c no-wait", "broker: recover-async")
	}
}

func TestGetIsAnsweredWithAJobOnceItHasItsLease(t *testing.T) {
	o := newTestLoop(t)
	assert.Equal(t, "jobs", o.get("jobs").Queue, "the queue of the request")
	o.deliverMessage(message{name: "a1", get: true})
	o.grant("a1")
	o.expect("a free target", "broker: get", "await a1", "worker: a1 as 1")
	assert.False(t, Of(o.ch).NeedsTick(), "the answered request still needs the time")

	o.get("jobs")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.expect("an empty queue", "broker: get", "worker: get-empty")

	o.get("plain")
	o.get("plain")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.deliverMessage(message{name: "p1", get: true})
	o.broker(method(wire.BasicGetEmpty, 0))
	o.expect("other answers pass", "broker: get", "broker: get", "worker: get-empty", "worker: p1 as 2", "worker: get-empty")
}

func TestGetOfABusyKeyEndsEmptyAndKeepsTheJobForTheNextGet(t *testing.T) {
	o := newTestLoop(t)
	o.rule.LookAhead = 1
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.busy("a1")
	o.expect("the sidecar looks for another job", "broker: get", "await a1", "broker: get")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.pass(getBusyTimeout - 1)
	o.expect("the target of a new job may be free in a moment")
	o.pass(1)
	o.expect("the wait is over", "worker: get-empty", "stop a1")
	o.answer("a1", errBusy)

	o.get("jobs")
	o.busy("a1")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.expect("the next call does not wait", "await a1", "broker: get", "worker: get-empty", "stop a1")
	o.answer("a1", errBusy)

	o.get("jobs")
	o.grant("a1")
	o.expect("the held job is tried before the broker is asked", "await a1", "worker: a1 as 1")
}

func TestGetEndsEmptyAtTheEndOfTheLookAhead(t *testing.T) {
	o := newTestLoop(t)
	o.rule.LookAhead = 1
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.busy("a1")
	o.deliverMessage(message{name: "a2", get: true})
	o.forget()
	o.pass(getBusyTimeout)
	o.expect("the queue has more jobs, but the sidecar fetches none", "worker: get-empty", "stop a1")
}

func TestGetsOfSeveralQueuesStayApart(t *testing.T) {
	o := newTestLoop(t)
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.forget()
	o.get("more")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.get("plain")
	o.broker(method(wire.BasicGetEmpty, 0))
	o.expect("the job answers neither", "broker: get", "worker: get-empty", "broker: get", "worker: get-empty")

	o.get("jobs")
	o.grant("a1")
	o.expect("the held job answers only one of two requests", "broker: get", "worker: a1 as 1")
	o.pass(ruleWait)
	o.expect("no request ends while the broker's answer is to come")
}

func TestHeldAnswerToGetOutlastsAReloadedPolicy(t *testing.T) {
	o := newTestLoop(t)
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.pass(ruleWait)
	o.answer("a1", errBusy)
	o.forget()
	o.rules.OnDelivery = func(string) bool { return false }
	o.get("jobs")
	o.expect("no later message overtakes it", "worker: a1 as 1")
}
