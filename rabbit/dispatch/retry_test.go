package dispatch

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestJobMarkedForRetryIsRetriedWhateverTheWorkerAnswers(t *testing.T) {
	for name, answer := range map[string]wire.Frame{"ack": ack(1), "nack": wire.AppendNack(nil, 1, 1), "requeue": requeue(1)} {
		t.Run(name, func(t *testing.T) {
			o := consuming(t, "jobs", consumerPrefetch(1))
			o.handOut("a1")
			o.deliver("a2")
			held := o.HeldBytes()
			o.jobs["a1"].MarkForRetry(jobs.WriteRefused)
			assert.True(t, o.sendAnswer(answer)[0].Group.Retry, "the answer needs no lease")
			assert.Equal(t, 2*held, o.HeldBytes(), "both jobs are held")
			assert.Equal(t, 4*held, o.JobBytes(), "nothing is kept beside them")
			o.grant("a1")
			o.expect("the broker hears nothing, and the later job waits", "await a1", "worker: a1 as 2 redelivered")
			assert.Equal(t, "a1", string(o.body), "the body of the retry")
			o.sendAnswer(ack(2))
			o.expect("the retry ends the job", "broker: ack 1", "await a2")
			o.expectCalls("a1", "HandOut", "Again", "HandOut", "Done")
		})
	}
}

func TestOnlyTheMarkedJobsOfAMultipleAckAreRetried(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.handOut("a1", "a2", "a3", "a4")
	o.jobs["a2"].MarkForRetry(jobs.WriteRefused)
	o.jobs["a3"].MarkForRetry(jobs.WriteRefused)
	o.sendAnswer(ackUpTo(4))
	o.expect("no range includes them", "broker: ack up to 1", "broker: ack 4", "await a2")
	assert.Equal(t, []string{"a2", "a3"}, o.drain(), "the order of the retries")
}

func TestJobMarkedForRetryAfterItsAnswerIsExcludedFromLaterMultipleAcks(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.handOut("a1", "b1", "c1", "d1", "e1")
	first, second := Of(o.ch).SplitAck(ack(1)), Of(o.ch).SplitAck(ack(3))
	o.sendAnswer(ackUpTo(2))
	o.expect("the gate may still refuse the first answer", "broker: ack 2")
	assert.False(t, first[0].Group.NeedsRetry(), "the job before the refusal")
	first[0].Group.MarkForRetry(jobs.WriteRefused)
	o.carryOut(append(first, second...))
	o.grant("a1")
	o.sendAnswer(ack(6))
	o.expect("the refused answer has its job run again", "broker: ack 3", "await a1", "worker: a1 as 6 redelivered", "broker: ack 1")

	back := Of(o.ch).SplitAck(requeue(4))
	o.jobs["d1"].MarkForRetry(jobs.WriteRefused)
	o.carryOut(back)
	o.sendAnswer(ackUpTo(5))
	o.expect("a job that goes back runs again anyway, and no answer is open", "broker: requeue 4", "broker: ack up to 5")
}

func TestJobThatCannotBeHeldForRetryIsRequeuedWithItsKeyBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*testLoop)
		size          int
	}{
		"the job has ended":     {after: func(o *testLoop) { o.jobs["a1"].ended = true }},
		"memory is crowded":     {before: func(o *testLoop) { o.rules.Memory = &memory{crowded: true} }, size: minSpillSize},
		"too much is kept":      {before: func(o *testLoop) { o.keptBytes = 32<<20 - 199 }, size: 200},
		"its consumer is ended": {after: func(o *testLoop) { o.broker(cancel("c")) }},
	} {
		o := consuming(t, "jobs", consumerPrefetch(1))
		if c.before != nil {
			c.before(o)
		}
		o.deliverMessage(message{name: "a1", size: c.size})
		o.grant("a1")
		o.deliver("a2")
		if c.after != nil {
			c.after(o)
		}
		o.forget()
		o.jobs["a1"].MarkForRetry(jobs.WriteRefused)
		o.sendAnswer(ack(1))
		o.expect(name, "broker: requeue 1", "broker: requeue 2")
		assert.Contains(t, o.jobs["a1"].calls, "Requeuing", "%s: the job keeps its place", name)
	}
}

func TestJobIsKeptForARetryUpToTheBounds(t *testing.T) {
	for name, c := range map[string]struct {
		crowded    bool
		kept, size int
	}{
		"the last bytes of the bound":   {false, 32<<20 - 200, 200},
		"a large job":                   {false, 0, minSpillSize},
		"a small job in crowded memory": {true, 0, minSpillSize - 1},
	} {
		o := consuming(t, "jobs", consumerPrefetch(1))
		o.rules.Memory, o.keptBytes = &memory{crowded: c.crowded}, c.kept
		o.deliverMessage(message{name: "a1", size: c.size})
		o.grant("a1")
		assert.Equal(t, c.kept+c.size, o.JobBytes(), name)
	}
}

func TestJobOfBasicGetRunsAgainWithTheNextRequest(t *testing.T) {
	o := newTestLoop(t)
	o.get("jobs")
	o.deliverMessage(message{name: "a1", get: true})
	o.grant("a1")
	o.pass(time.Minute)
	o.forget()
	o.jobs["a1"].MarkForRetry(jobs.WriteRefused)
	o.sendAnswer(ack(1))
	o.expect("the job stays for the worker")
	o.get("jobs")
	o.grant("a1")
	o.expect("the broker is not asked", "await a1", "worker: a1 as 2 redelivered")
}

func TestWhereAJobCannotRunAgain(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.consume("more", "stream")
	o.handOut("a1")
	group := Of(o.ch).SplitAck(ack(1))[0].Group
	require.True(t, group.CanRetry(o.ch), "on its open channel")
	assert.False(t, group.CanRetry(nil), "without a channel")
	assert.False(t, group.CanRetry(newTestLoop(t).ch), "on a later channel with the same number")

	o.deliverMessage(message{name: "b1", consumer: "stream", headers: offset()})
	o.grant("b1")
	o.jobs["b1"].MarkForRetry(jobs.WriteRefused)
	ofStream := Of(o.ch).SplitAck(ack(2))[0].Group
	assert.True(t, ofStream.NeedsRetry(), "the job of the stream is disturbed")
	assert.False(t, ofStream.Retry || ofStream.CanRetry(o.ch), "a stream takes nothing back")

	o.EndAllChannels()
	assert.False(t, group.CanRetry(o.ch), "on an ended channel")

	o = consuming(t, "fenced", consumerPrefetch(0))
	o.SelectTransactions(o.ch)
	o.deliver("a1")
	assert.False(t, Of(o.ch).SplitAck(ack(1))[0].Group.CanRetry(o.ch), "in a transaction")
}

func TestMessageThatCannotRunAgainIsNotKept(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(5))
	o.deliverMessage(message{name: "a1", headers: offset()})
	o.grant("a1")
	o.deliver("-1")
	assert.Zero(t, o.JobBytes(), "the memory of a stream's job, and of a message without a job")
}

func TestJobIsHeldInItsSidecarUntilItsRetry(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.rule.Requeue = true
	o.handOut("a1")
	o.deliver("a2")
	o.jobs["a1"].needsRerun = true
	o.sendAnswer(ack(1))
	o.busy("a1")
	for range 3 {
		o.pass(2 * ruleWait)
	}
	assert.NotContains(t, strings.Join(o.lines, "\n"), "requeue", "the job goes back for another replica")
	o.pass(maxWait)
	o.pass(creditPause)
	assert.Contains(t, strings.Join(o.lines, "\n"), "requeue", "the job outlasts the broker's consumer timeout")
}
