package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// startSpare are the lines of a look-ahead consumer for a worker with a prefetch of one.
var startSpare = []string{"broker: qos 1", "broker: consume jobs as spare", "broker: qos 1"}

// withLookAhead returns an owner whose worker has a prefetch of one, and whose only job a1 waits for a busy target.
func withLookAhead(t *testing.T, lookAhead int) *testLoop {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.rule.LookAhead = lookAhead
	o.deliver("a1")
	o.expect("no credit before the target is known to be busy", "await a1")
	o.busy("a1")
	o.expect("credit for the job that waits", startSpare...)
	return o
}

func (o *testLoop) deliverLookAhead(name string) {
	o.deliverMessage(message{name: name, consumer: o.spare})
}

// hasLookAheadConsumer reports whether the first consumer of jobs has a spare one.
func (o *testLoop) hasLookAheadConsumer() bool {
	return Of(o.ch).consumers.leased[0].lookAheadConsumer.tag != ""
}

// fill delivers jobs of the busy target a for as long as the sidecar asks for more, and returns their number.
func (o *testLoop) fill() (n int) {
	for ; o.hasLookAheadConsumer(); n++ {
		require.Less(o.t, n, 100, "the credit has no end")
		o.deliverLookAhead("a2")
	}
	return n
}

func TestNoCreditWhereItWouldNotHelp(t *testing.T) {
	outage := &leaseclient.Error{Code: leaseclient.CodeUnavailable}
	for name, c := range map[string]struct {
		play   func(*testLoop)
		credit bool
	}{
		"a wait that ends":    {func(o *testLoop) { o.deliver("a1"); o.busy("a1"); o.answer("a1", errBusy) }, true},
		"for another replica": {func(o *testLoop) { o.deliver("a1"); o.answer("a1", jobs.ErrBlockedByStaleAttempt) }, true},
		"a denied lease": {func(o *testLoop) {
			o.deliver("a1")
			o.answer("a1", &leaseclient.Error{Code: leaseclient.CodePolicyDenied})
		}, true},
		"a slow store":           {func(o *testLoop) { o.deliver("a1"); o.answer("a1", errBusy) }, false},
		"an outage":              {func(o *testLoop) { o.deliver("a1"); o.busy("a1"); o.answer("a1", outage) }, false},
		"a stream":               {func(o *testLoop) { o.deliverMessage(message{name: "a1", headers: offset()}); o.busy("a1") }, false},
		"full memory":            {func(o *testLoop) { o.rules.Memory = &memory{full: true}; o.deliver("a1"); o.busy("a1") }, false},
		"returns by the rule":    {func(o *testLoop) { o.requeued(2*ruleReturns - 1) }, true},
		"too many returns":       {func(o *testLoop) { o.requeued(2 * ruleReturns) }, false},
		"a rule without returns": {func(o *testLoop) { o.rules.MaxConflictRequeues = 0; o.requeued(0) }, true},
	} {
		o := consuming(t, "jobs", consumerPrefetch(1))
		o.rule.LookAhead = 10
		c.play(o)
		o.pass(minLookAheadLifetime)
		assert.Equal(t, c.credit, o.hasLookAheadConsumer(), "%s: credit", name)
	}

	o := newTestLoop(t)
	o.rule.LookAhead = 10
	o.request(consumerPrefetch(1).Append(nil, 1))
	o.request(consumeWith("jobs", "c", exclusive|noWait))
	o.deliver("a1")
	o.busy("a1")
	assert.False(t, o.hasLookAheadConsumer(), "the broker refuses a second consumer beside an exclusive one")
}

// requeued delivers a job of a busy target whose rule asks for returns.
func (o *testLoop) requeued(limit int) {
	o.rule.Requeue = true
	o.deliverMessage(message{name: "a1", headers: deliveryCount(limit), redelivered: true})
	o.busy("a1")
}

func TestCreditEndsWhenStaleAttemptsBlockTooManyKeys(t *testing.T) {
	o := withLookAhead(t, 10)
	for i, name := range []string{"b1", "c1", "d1", "e1"} {
		require.True(t, o.hasLookAheadConsumer(), "credit with %d blocked keys", i)
		o.deliverLookAhead(name)
		o.answer(name, jobs.ErrBlockedByStaleAttempt)
	}
	assert.False(t, o.hasLookAheadConsumer(), "credit with three more blocked keys than the prefetch")
}

func TestNoCreditWhileADeliveryArrives(t *testing.T) {
	o := withLookAhead(t, 10)
	frames := o.frames(message{name: "b1", consumer: o.spare})
	o.broker(frames[0])
	o.expect("the next look-ahead consumer would come too early")
}

func TestLookAheadDoublesAfterAPauseAndStartsAgainAfterAMinute(t *testing.T) {
	o := withLookAhead(t, 100)
	assert.Equal(t, 4, o.fill(), "the first reach")
	o.pass(500*time.Millisecond - 1)
	o.advance()
	assert.Zero(t, o.fill(), "within the pause")
	o.pass(1)
	o.advance()
	assert.Equal(t, 4, o.fill(), "the second reach")

	for idle, depth := range map[time.Duration]int{time.Minute: 8, time.Minute + 1: 4} {
		r, from := Of(o.ch).held.lookAhead, &source{lookAhead: 100}
		r.adjust(o.now.Add(idle), false, false)
		assert.Equal(t, depth, r.limit(from), "the reach when no target was busy for %v", idle)
	}
}

func TestLookAheadEndsAtTheBoundOfTheRule(t *testing.T) {
	o := withLookAhead(t, 4)
	assert.Equal(t, 4, o.fill(), "the rule's bound")
	o.pass(lookAheadGrowInterval)
	o.pass(lookAheadGrowInterval)
	assert.Zero(t, o.fill(), "beyond the bound")
	assert.Zero(t, Of(o.ch).held.lookAhead.doublings, "the reach grows in vain")
}

func TestEndedChannelKeepsNoOtherFromItsFrames(t *testing.T) {
	o := newTestLoop(t)
	other := o.Open(2)
	Of(other).HandleRequest(wire.AppendGet(nil, 2, "jobs"))
	o.consume("jobs", "c")
	o.deliver("a1")
	Of(other).Advance()
	o.Refuse(other)
	o.forget()
	o.broker(cancel("c"))
	o.expect("the job of the cancelled consumer goes back", "worker: cancel c", "stop a1", "broker: cancel c no-wait", "broker: requeue 1")
}

func TestKeyBacklogIsRequeuedForAMissingJobOnlyWithoutALookAhead(t *testing.T) {
	for name, c := range map[string]struct {
		prefetch       uint16
		returns        int
		served, leaves bool
	}{
		"a full prefetch":              {1, 1, false, true},
		"room in the prefetch":         {2, 0, false, false},
		"two counted returns":          {1, 2, false, false},
		"a served look-ahead consumer": {1, 0, true, false},
	} {
		o := consuming(t, "jobs", consumerPrefetch(c.prefetch))
		o.rule.LookAhead = 10
		o.deliverMessage(message{name: "a1", headers: deliveryCount(c.returns), redelivered: true})
		o.busy("a1")
		if c.served {
			o.deliverLookAhead("a2")
		}

		o.RecordBusy(o.awaited["a1"], leaseclient.ErrJobMissing)
		o.advance()

		assert.Equal(t, c.leaves, !o.HasJobs(), name)
	}
}

func TestJobsOfABlockedKeyAreHeldBeyondTheLookAheadUpToABound(t *testing.T) {
	o := withLookAhead(t, 4)
	o.RecordBusy(o.awaited["a1"], jobs.ErrKeyStalled)

	for range 30 {
		for o.pass(lookAheadGrowInterval); o.hasLookAheadConsumer(); {
			o.deliverLookAhead("a2")
		}
	}

	assert.Len(t, Of(o.ch).held.queue, 1+4+maxBlockedKeyJobs)
}
