package rabbit

import (
	"bytes"
	"testing"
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

// sync waits until the proxy has handled the earlier commands of a worker, and returns the frames that the worker has got
// meanwhile. Channel 1 must be in confirm mode.
func (p *peer) sync() (before []wire.Frame) {
	p.t.Helper()
	p.put(selectFrame(1))
	for f := p.next(); f.Method() != wire.ConfirmSelectOK; f = p.next() {
		before = append(before, f)
	}
	return before
}

// confirmed returns a worker whose channel 1 is open and in confirm mode, and its broker.
func (s *scripted) confirmed() (worker, broker *peer) {
	s.t.Helper()
	worker, broker = s.starts()
	worker.put(openFrame(1), selectFrame(1))
	worker.until(wire.ConfirmSelectOK)
	return worker, broker
}

func TestConfirmedMessageReturnsItsMemory(t *testing.T) {
	t.Parallel()
	const size = 100 << 10
	memory := fencetest.Budget(t, 64*size)
	w, b := newScripted(t, script{options: withBudget(memory, patience)}).confirmed()
	for tag := range uint64(3) {
		w.put(publishFrames(1, "", "q", make([]byte, size)))
		b.until(wire.BasicPublish)
		w.sync()
		require.EqualValues(t, 1, memory.Status().Writes/size, "the copies of a message that awaits its confirm")
		b.put(wire.AppendAck(nil, 1, tag+1))
		w.until(wire.BasicAck)
		w.sync()
		require.Zero(t, memory.Status().Writes, "the bytes after the confirm")
	}
}

func TestMessageWaitsForMemory(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.Small)
	others := memory.Open()
	others.Add(budget.Small)
	s := newScripted(t, script{options: withBudget(memory, patience)})
	w, b := s.confirmed()
	w.put(publishFrames(1, "", "q", make([]byte, 32<<10)))
	leasetest.Eventually(t, "the message waits", func() bool { return memory.Status().Waiting == 1 })
	assert.Empty(t, s.gate.Begun())
	others.Close()
	b.until(wire.BasicPublish)
}

func TestMessageThatFindsNoMemoryInTimeIsRefused(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, budget.Small)
	others := memory.Open()
	defer others.Close()
	others.Add(budget.Small)
	s := newScripted(t, script{options: withBudget(memory, time.Millisecond)})
	w, _ := s.confirmed()
	w.put(publishFrames(1, "", "q", []byte("one")))
	returned := w.next()
	assert.Equal(t, wire.BasicReturn, returned.Method())
	assert.Contains(t, string(returned), "other writes fill the sidecar's memory budget")
	assert.Empty(t, s.gate.Begun())
}

// Other connections crowd the memory, and have used all temporary files but one.
func TestWaitingJobsAreSpilledWithinTheLimitOfFiles(t *testing.T) {
	t.Parallel()
	memory := fencetest.Budget(t, 64*budget.Small)
	others := memory.Open()
	defer others.Close()
	others.SetJobs(8 * budget.Small)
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
		inMemory := (memory.Status().Jobs - 8*budget.Small) / (2 * size)
		require.EqualValues(t, 1, inMemory, "the jobs in memory in round %d, with one file to spare", round)
		l.occupy("x", false)
		for range 2 {
			must(t, gets(t, msgs, string(body)).Ack(false))
		}
		leasetest.Eventually(t, "both jobs are done", func() bool { return len(l.jobs.Status()) == 0 })
	}
}
