package rabbit

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// withBudget sets a memory budget, and the time for which a publish waits for room in it.
func withBudget(b *budget.Budget, wait time.Duration) func(*Options) {
	return func(o *Options) { o.Budget, o.Timeout = b, wait }
}

func TestConfirmedMessageReturnsItsMemory(t *testing.T) {
	t.Parallel()
	const size = 100 << 10
	memory := fencetest.Budget(t, 64*size)
	c := newScripted(t, script{options: withBudget(memory, patience)}).confirming()
	for tag := range uint64(3) {
		c.sends(publishFrames(1, "", "q", make([]byte, size)))
		require.EqualValues(t, 1, memory.Status().Writes/size, "the copies of a message that awaits its confirm")
		c.broker.put(wire.AppendAck(nil, 1, tag+1))
		c.worker.until(wire.BasicAck)
		c.sends()
		require.Zero(t, memory.Status().Writes, "the bytes after the confirm")
	}
}

func TestMessageWaitsForMemory(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.SmallWriteBytes)
	others := memory.Open()
	others.Add(budget.SmallWriteBytes)
	s := newScripted(t, script{options: withBudget(memory, patience)})
	c := s.confirming()
	c.worker.put(publishFrames(1, "", "q", make([]byte, 32<<10)))
	leasetest.Eventually(t, "the message waits", func() bool { return memory.Status().Waiting == 1 })
	assert.Empty(t, s.gate.Begun())
	others.Close()
	c.broker.until(wire.BasicPublish)
}

func TestMessageThatFindsNoMemoryInTimeIsRefused(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.SmallWriteBytes)
	others := memory.Open()
	defer others.Close()
	others.Add(budget.SmallWriteBytes)
	s := newScripted(t, script{options: withBudget(memory, time.Millisecond)})
	got := s.confirming().sends(publishFrames(1, "", "q", []byte("one")))
	assert.Equal(t, "worker basic.return 1, worker basic.nack 1 1", got.String())
	assert.Contains(t, got.bytes(), "other writes fill the sidecar's memory budget")
	assert.Empty(t, s.gate.Begun())
}

// Other connections crowd the memory, and have used all temporary files but one.
func TestWaitingJobsAreSpilledWithinTheLimitOfFiles(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, 64*budget.SmallWriteBytes)
	others := memory.Open()
	defer others.Close()
	others.SetJobs(8 * budget.SmallWriteBytes)
	s, l := newJobSetup(t, "", nil, withBudget(memory, patience))
	s.server.spilled.Store(maxSpilled - 1)
	ch, msgs := s.consumer(2, false)
	const size = 256 << 10
	for round := range byte(2) {
		l.occupy("x", true)
		body := bytes.Repeat([]byte{'a' + round}, size)
		for range 2 {
			must(t, s.direct.Publish("", s.queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: body}))
		}
		leasetest.Eventually(t, "the sidecar holds both jobs", func() bool { return len(l.jobs.Status()) == 2 })
		must(t, ch.Qos(2, 0, false)) // the connection reports its memory before it handles this
		inMemory := (memory.Status().Jobs - 8*budget.SmallWriteBytes) / (2 * size)
		require.EqualValues(t, 1, inMemory, "the jobs in memory in round %d, with one file to spare", round)
		l.occupy("x", false)
		for range 2 {
			must(t, gets(t, msgs, string(body)).Ack(false))
		}
		leasetest.Eventually(t, "both jobs are done", func() bool { return len(l.jobs.Status()) == 0 })
	}
}

// A message that waited here would keep its own connection from reading the end of the other one.
func TestMessagesWhoseFramesInterleaveDoNotWaitForMemory(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.SmallWriteBytes)
	c := newScripted(t, script{policy: rabbitPolicy(t, "{unmatched: pass}"), options: withBudget(memory, time.Millisecond)}).confirming()
	c.sends(openFrame(2))
	const size = 100 << 10
	others := memory.Open()
	defer others.Close()
	others.Add(budget.SmallWriteBytes - 5*size)
	got := c.sends(publishFrame(1), headerFrame(1, size), publishFrame(2), headerFrame(2, size), bodyFrame(2, size), bodyFrame(1, size))
	assert.Contains(t, got.String(), "broker basic.publish 2, broker basic.publish 1")
}

func TestObserveModeRefusesNoMessageForLackOfMemory(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.SmallWriteBytes)
	others := memory.Open()
	defer others.Close()
	others.Add(budget.SmallWriteBytes)
	o := newObserved(t, "", withBudget(memory, time.Millisecond))
	got := o.sends(publishFrames(1, "", "q", []byte("the body")))
	assert.Contains(t, got.bytes(), "the body")
	assert.Equal(t, "broker basic.publish 1", got.String())
}

func TestOpenTransactionHoldsMemory(t *testing.T) {
	t.Parallel()
	const size = 100 << 10
	memory := fencetest.Budget(t, 64*size)
	c := newScripted(t, script{options: withBudget(memory, patience)}).opened()
	c.sends(methodFrame(1, wire.TxSelect), publishFrames(1, "", "q", make([]byte, size)))
	assert.EqualValues(t, 2, memory.Status().Writes/size, "the copies of a message and its effect")
	c.sends(methodFrame(1, wire.TxRollback))
	assert.Zero(t, memory.Status().Writes, "the bytes after the rollback")
}

func TestDeliveriesThatAWorkerDoesNotReadCountAsJobs(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, 8*budget.SmallWriteBytes)
	s := newScripted(t, script{options: withBudget(memory, patience)})
	w, b := s.start()
	w.put(openFrame(1))
	b.until(wire.ChannelOpen)
	const size, times = 100 << 10, 200
	b.flow(&s.group, slices.Concat(deliverFrame(1), headerFrame(1, size), bodyFrame(1, size)), times)
	leasetest.Eventually(t, "the budget counts the deliveries", func() bool { return memory.Status().Jobs > 0 })
	w.reads(&s.group, nil)
	for range times {
		w.until(wire.BasicDeliver)
	}
	leasetest.Eventually(t, "the budget is empty", func() bool { return memory.Status().Jobs == 0 })
}

func TestMessageWaitsForMemoryAsLongAsTheBrokerHasAnAlarm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		memory := budget.New(budget.SmallWriteBytes)
		memory.Open().Add(budget.SmallWriteBytes)
		s := &Server{opts: Options{Timeout: time.Second}}
		c := &conn{connParams: connParams{server: s, opts: &s.opts, account: memory.Open()}, reading: t.Context(), intake: &intake{}}
		start := time.Now()
		s.alarmSeen.Store(start.Add(time.Minute).UnixNano())
		_, err := c.reserve(1, true)
		assert.Error(t, err)
		assert.Equal(t, time.Minute+2*time.Second, time.Since(start))
	})
}

// No confirm tells the connection that this message has left.
func TestLargeUnfencedMessageReturnsItsMemoryOnceItIsWritten(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, 64*budget.SmallWriteBytes)
	d := newScripted(t, script{policy: rabbitPolicy(t, "{unmatched: pass}"), options: withBudget(memory, patience)}).opened()
	d.worker.put(publishFrames(1, "", "q", filler[:2*keptWriteBytes]))
	d.broker.until(wire.BasicPublish)
	leasetest.Eventually(t, "the budget is empty", func() bool { return memory.Status().Writes == 0 })
}

func TestMessageIsNotDroppedForMemoryThatAWaitingDocumentHolds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		memory := budget.New(budget.SmallWriteBytes)
		memory.Open().Add(budget.SmallWriteBytes)
		s := &Server{opts: Options{Timeout: time.Second}}
		c := &conn{connParams: connParams{server: s, opts: &s.opts, account: memory.Open()}, reading: t.Context()}
		c.intake = &intake{pending: []*barrier{{forDocument: true}}}

		_, err := c.reserve(1, true)

		assert.NoError(t, err)
	})
}
