package dispatch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// keysOf returns the target whose lease each part needs; empty for a part that needs none.
func keysOf(parts []AckPart) (targets []string) {
	for _, p := range parts {
		targets = append(targets, p.Group.Decision.Identity.TargetID)
	}
	return targets
}

func TestAcknowledgementOnAChannelWithoutLeasesPassesUnchanged(t *testing.T) {
	o := consuming(t, "plain", consumerPrefetch(0))
	o.deliver("a1", "b1")
	o.expect("the deliveries pass", "worker: a1 as 1", "worker: b1 as 2")
	for _, f := range []wire.Frame{ackUpTo(2), ack(9), method(wire.BasicAck)} {
		assert.Equal(t, []AckPart{{Frames: f}}, Of(o.ch).SplitAck(f), "the broker judges the frame")
	}

	o.SelectTransactions(o.ch)
	o.deliver("c1")
	assert.NotNil(t, Of(o.ch).SplitAck(ack(3))[0].Group, "a rollback must be able to undo an acknowledgement")
	assert.Equal(t, []AckPart{{Frames: ack(9)}}, Of(o.ch).SplitAck(ack(9)), "the broker judges an unknown tag")
}

func TestAcknowledgementIsSplitByLease(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(0))
	o.consume("plain", "p")
	o.request(consumeWith("plain", "auto", noAck|noWait))
	o.deliver("a1", "a2", "b1")
	for _, consumer := range []string{"p", "p", "p", "auto", "p", "unknown"} {
		o.deliverMessage(message{name: "p1", consumer: consumer})
	}
	o.forget()
	o.sendAnswer(ack(5))
	o.expect("one of several deliveries without a lease", "broker: ack 5")
	parts := o.sendAnswer(ackUpTo(9))
	assert.Equal(t, []string{"a", "b", ""}, keysOf(parts), "the leases of the parts")
	o.expect("each part is one frame", "broker: ack up to 2", "broker: ack up to 3", "broker: ack up to 9")
	last, n := parts[2].Group.Messages()
	assert.Equal(t, uint64(9), last, "the last tag of the third part")
	assert.Equal(t, 4, n, "the third part leaves out the acknowledged delivery and the one without acks")
}

func TestRequeueNeedsNoLease(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(0))
	o.deliver("a1", "b1", "c1")
	parts := o.sendAnswer(requeueUpTo(2))
	require.Len(t, parts, 1, "the parts of a return")
	assert.True(t, parts[0].Group.Requeue, "a return needs no lease")
	assert.False(t, o.sendAnswer(wire.AppendNack(nil, 1, 3))[0].Group.Requeue, "a nack without requeue removes the message")
}

func TestUnknownTagIsRefusedUnlessTheSidecarOnlyObserves(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(0))
	o.deliver("a1", "a2")
	o.sendAnswer(ack(1))
	for _, tag := range []uint64{1, 3} {
		group := Of(o.ch).SplitAck(ack(tag))[0].Group
		assert.True(t, group.Unknown && group.Tag == tag, "the worker does not have tag %d: %+v", tag, group)
	}
	o.rules.Observe = true
	assert.Equal(t, []AckPart{{Frames: ack(3)}}, Of(o.ch).SplitAck(ack(3)), "observe mode")
}

func TestQueueWhoseAcknowledgementsAreFencedByAReload(t *testing.T) {
	o := consuming(t, "plain", consumerPrefetch(0))
	o.deliver("a1")
	o.rules.FencesAcks = func(string) bool { return true }
	o.deliver("a2")
	assert.Equal(t, []string{"", "a"}, keysOf(o.sendAnswer(ackUpTo(2))), "only the later delivery needs the lease")
}

func TestOtherDeliveriesBesideJobsGetTheWorkersTags(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.consume("plain", "p")
	o.consume("fenced", "f")
	o.request(consumeWith("plain", "auto", noAck|noWait))
	o.forget()
	o.deliverMessage(message{name: "p1", consumer: "p"})
	o.deliver("a1")
	for _, consumer := range []string{"p", "p", "auto", "f", "unknown"} {
		o.deliverMessage(message{name: consumer[:1] + "2", consumer: consumer})
	}
	o.expect("they overtake the held job", "worker: p1 as 1 for p", "await a1",
		"worker: p2 as 2 for p", "worker: p2 as 3 for p", "worker: a2 as 4 for auto",
		"worker: f2 as 5 for f", "worker: u2 as 6 for unknown")
	assert.Equal(t, []string{"", "f", ""}, keysOf(o.sendAnswer(ackUpTo(0))), "the leases of the parts")
	o.expect("no range includes the held job", "broker: ack up to 1", "broker: ack 3", "broker: ack 4", "broker: ack 6", "broker: ack 7")
}

func TestJobsShareAPartOnlyUnderOneLease(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.handOut("a1", "a2", "a3")
	o.deliver("-1")
	o.jobs["a3"].ref.LeaseID = "a later lease"
	parts := o.sendAnswer(ackUpTo(4))
	require.Len(t, parts, 3, "the parts")
	assert.Equal(t, []jobs.Job{o.jobs["a1"], o.jobs["a2"]}, parts[0].Group.Jobs(), "the jobs of the first lease")
	assert.Equal(t, []jobs.Job{o.jobs["a3"]}, parts[1].Group.Jobs(), "the job of the later lease")
	assert.Empty(t, parts[2].Group.Jobs(), "a message that needs no lease")
}

func TestOnlyAnAnswerThatRemovesMessagesEndsJobs(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	assert.False(t, o.EndsJobs(ack(1)), "the worker has no job")
	o.handOut("a1")
	assert.True(t, o.EndsJobs(ack(1)), "an ack")
	assert.True(t, o.EndsJobs(wire.AppendNack(nil, 1, 1)), "a nack")
	assert.False(t, o.EndsJobs(requeue(1)), "a return")
	assert.False(t, o.EndsJobs(wire.AppendAck(nil, 2, 1)), "an unknown channel")
	assert.False(t, o.EndsJobs(method(wire.BasicAck)), "a frame that cannot be read")
}

// crowd fills a channel with deliveries that need a lease, until it remembers the given number of spans.
func (o *testLoop) crowd(spans int) {
	for range spans - len(Of(o.ch).unacked.spans) {
		o.tag++
		Of(o.ch).unacked.add(o.tag, &Delivery{})
	}
}

func TestTooManyUnacknowledgedDeliveriesEndTheFencedAcknowledgements(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(0))
	o.crowd(MaxUnacked - 1)
	o.deliver("a1")
	require.Equal(t, []string{"a"}, keysOf(Of(o.ch).SplitAck(ack(MaxUnacked))), "the last delivery within the bound")
	o.deliver("a2", "a3")
	require.True(t, Of(o.ch).SplitAck(ack(1))[0].Group.Overflow, "an acknowledgement after the bound")
	assert.Equal(t, []AckPart{{Frames: requeue(2)}}, Of(o.ch).SplitAck(requeue(2)), "a return needs no lease")
	assert.Equal(t, []AckPart{{Frames: requeue(o.tag)}}, Of(o.ch).SplitAck(requeue(o.tag)), "nor does that of a forgotten delivery")

	o = consuming(t, "plain", consumerPrefetch(0))
	o.deliver("p1", "p2", "p3", "p4", "p5")
	o.consume("fenced", "f")
	o.crowd(MaxUnacked)
	assert.False(t, Of(o.ch).SplitAck(ack(5))[0].Group.Overflow, "the end of a span needs no room")
	assert.True(t, Of(o.ch).SplitAck(ack(2))[0].Group.Overflow, "the middle of a span does")
}
