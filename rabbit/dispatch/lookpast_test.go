package dispatch

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

// behindOwnJob returns a loop whose worker has a prefetch of two and is running a0, while a1 waits.
func behindOwnJob(t *testing.T, lookPast int, second message) *testLoop {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.rule.LookAhead, o.rule.LookPast, o.rule.OnePerKey = 32, lookPast, true
	o.handOut("a0")
	o.deliverMessage(second)
	o.pass(lookPastDelay - 1)
	require.False(t, o.hasLookAheadConsumer(), "a short burst needs no look-ahead")
	o.pass(1)
	return o
}

func (o *testLoop) lookAheadSize() int { return Of(o.ch).consumers.leased[0].lookAheadConsumer.size }

// fillBatches delivers jobs of the key a for as long as the sidecar asks for more, but at most n. It
// returns the sizes of the look-ahead consumers that it has filled.
func (o *testLoop) fillBatches(n int) (sizes []int) {
	for o.hasLookAheadConsumer() && o.lookAheadSize() <= n {
		size := o.lookAheadSize()
		for range size {
			o.deliverLookAhead(fmt.Sprint("a", o.tag))
		}
		sizes, n = append(sizes, size), n-size
	}
	o.forget()
	return sizes
}

func TestBatchesDoubleUpToTheLimit(t *testing.T) {
	o := behindOwnJob(t, 1_000, message{name: "a1"})

	assert.Equal(t, []int{1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 256, 233}, o.fillBatches(2_000))
	assert.Equal(t, (1_001-maxLookPastBatch)*followerBytes, o.followerBytes)

	Of(o.ch).Drop()
	assert.Zero(t, o.JobBytes())
}

func TestLookPastEndsAtEachLimit(t *testing.T) {
	for want, c := range map[Limit]struct {
		lookPast int
		second   message
		play     func(*testLoop)
	}{
		{LimitLookPast, 0}:                   {0, message{name: "a1"}, func(*testLoop) {}},
		{LimitLookPast, 50}:                  {50, message{name: "a1"}, func(o *testLoop) { o.fillBatches(100) }},
		{LimitDeliveryCount, 2}:              {50, message{name: "a1", headers: deliveryCount(2), redelivered: true}, func(*testLoop) {}},
		{LimitWaitingBytes, MaxWaitingBytes}: {50, message{name: "a1", size: MaxWaitingBytes + 1}, func(*testLoop) {}},
		{LimitMemoryBudget, 0}:               {50, message{name: "a1"}, func(o *testLoop) { o.rules.Memory = &memory{full: true} }},
		{LimitLookAhead, 32}: {50, message{name: "a1"}, func(o *testLoop) {
			for _, key := range "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345" {
				o.deliverLookAhead(string(key))
				o.busy(string(key))
			}
		}},
	} {
		o := behindOwnJob(t, c.lookPast, c.second)
		c.play(o)
		o.Stalls()
		o.pass(minLookAheadLifetime)

		assert.False(t, o.hasLookAheadConsumer(), want)
		if stalls := o.Stalls(); assert.Len(t, stalls, 1, want) {
			assert.Equal(t, want, stalls[0].Limit)
		}
	}
}

// A cancel can race with a delivery, which a quorum queue would count and reorder.
func TestLookAheadConsumerOutlastsTheJobsOfTheBacklog(t *testing.T) {
	o := behindOwnJob(t, 1_000, message{name: "a1"})
	o.fillBatches(2)
	consumer := o.spare
	o.pass(minLookAheadLifetime)

	o.sendAnswer(ack(1))
	o.grant("a1")

	assert.True(t, o.hasLookAheadConsumer())
	assert.Equal(t, consumer, o.spare)
}

func TestAcknowledgedJobMakesRoomInItsBatch(t *testing.T) {
	o := behindOwnJob(t, 1_000, message{name: "a1"})
	o.fillBatches(2)
	require.Equal(t, 2, o.lookAheadSize())
	o.deliverLookAhead("b")
	o.grant("b")
	o.sendAnswer(ack(2))
	o.forget()

	o.deliverLookAhead("a8")
	o.expect("the broker may be sending another job")
	o.deliverLookAhead("a9")
	assert.Contains(t, o.lines, "broker: cancel spare no-wait")
}

func TestLargeBatchIsReplacedOnceTheQueueIsEmpty(t *testing.T) {
	o := behindOwnJob(t, 1_000, message{name: "a1"})
	o.fillBatches(300)
	require.Equal(t, maxLookPastBatch, o.lookAheadSize())

	for range 2 * minLookAheadLifetime / retryPause {
		o.pass(retryPause)
	}

	assert.Equal(t, 1, o.lookAheadSize(), "a burst of other keys is left to all replicas")
}

func TestBacklogBeyondTheLimitIsFetchedInSteps(t *testing.T) {
	const limit, step = 160, 160 / refillSteps
	o := behindOwnJob(t, limit, message{name: "a1"})
	o.fillBatches(2 * limit)

	for n := 1; !o.hasLookAheadConsumer(); n++ {
		require.Less(t, n, 2*step)
		o.sendAnswer(ack(uint64(n)))
		o.grant(fmt.Sprint("a", n))
		if n <= 2 {
			o.deliver(fmt.Sprint("a", o.tag)) // the broker refills the worker's own consumer
		}
	}

	assert.Equal(t, step, Of(o.ch).spareFollowers(Of(o.ch).consumers.leased[0]))
}

func TestEachBatchIsRequeuedWithOneFrame(t *testing.T) {
	for keepsOrder, last := range map[bool][]int{true: {130}, false: {98, 130}} {
		o := behindOwnJob(t, 1_000, message{name: "a1"})
		o.rules.KeepsRequeueOrder = keepsOrder
		o.fillBatches(128)
		o.request(cancel("c"))
		o.sendAnswer(ack(1))
		o.forget()

		o.broker(named(wire.BasicCancelOK, "c"))

		want := []string{"worker: cancel-ok", "broker: requeue up to 2", "broker: requeue 3", "broker: requeue 4"}
		for _, tag := range append([]int{6, 10, 18, 34, 66}, last...) {
			want = append(want, fmt.Sprint("broker: requeue up to ", tag))
		}
		o.expect("the frames", want...)
	}
}

func TestPollIsAnsweredWhileABacklogIsStillArriving(t *testing.T) {
	o := newTestLoop(t)
	o.rule.LookAhead, o.rule.LookPast, o.rule.OnePerKey = 32, 1_000, true
	o.get("jobs")
	o.deliverMessage(message{name: "a0", get: true})
	o.grant("a0")

	for range 2 {
		began := o.now
		for o.get("jobs"); !slices.Contains(o.lines, "worker: get-empty"); o.pass(50 * time.Millisecond) {
			if len(Of(o.ch).consumers.getting) > 0 {
				o.deliverMessage(message{name: fmt.Sprint("a", o.tag), get: true})
			}
			require.LessOrEqual(t, o.now.Sub(began), maxPollSearch)
		}
		assert.GreaterOrEqual(t, o.now.Sub(began), maxPollSearch)
		o.forget()
	}
}

func TestDelayedJobBecomesDueBesideABacklog(t *testing.T) {
	o := behindOwnJob(t, 1_000, message{name: "a1"})
	o.due["b"] = o.now.Add(time.Minute)
	o.deliverLookAhead("b")
	o.fillBatches(2_000)

	o.pass(time.Minute)

	assert.Contains(t, o.awaited, "b")
}

func TestDelayedJobsOfOneKeyAreLookedPastUpToTheLimit(t *testing.T) {
	const limit = 200
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.rule.LookAhead, o.rule.LookPast, o.rule.OnePerKey = 32, limit, true
	o.due["a"], o.due["b"] = o.now.Add(time.Minute), o.now.Add(time.Minute)
	o.deliver(slices.Repeat([]string{"a"}, limit)...)
	o.deliver("b")
	o.deliver(slices.Repeat([]string{"a"}, limit)...)

	o.pass(time.Minute)

	assert.Contains(t, o.awaited, "b")
	assert.Len(t, Of(o.ch).held.queue, limit+maxDueHeld+1)
}

// The last batch reaches beyond the backlog, and takes jobs that idle replicas could run.
func TestJobsThatABatchFetchedInExcessAreRequeued(t *testing.T) {
	for name, prefetch := range map[string]wire.Qos{"per consumer": consumerPrefetch(2), "global": globalPrefetch(2)} {
		o := consuming(t, "jobs", prefetch)
		o.rule.LookAhead, o.rule.LookPast, o.rule.OnePerKey = 32, 1_000, true
		o.handOut("a0")
		o.deliver("a1")
		o.pass(lookPastDelay)
		o.fillBatches(4)
		consumer := when(!prefetch.Global, o.spare)

		// The messages arrive in one read, so the loop doesn't call ToBroker between them.
		for _, job := range []string{"b", "c", "d"} {
			for _, f := range o.frames(message{name: job, consumer: consumer}) {
				_, err := o.FromBroker(f)
				require.NoError(t, err)
			}
		}
		o.advance()
		o.grant("b")
		o.pass(minHoldTime)
		o.pass(creditPause)

		assert.Subset(t, o.lines, []string{"broker: requeue 8", "broker: requeue 9"}, name)
		assert.Len(t, Of(o.ch).held.queue, 5, "%s: the backlog stays", name)
	}
}
