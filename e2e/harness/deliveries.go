package harness

import (
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// StartConsumer opens a worker's channel that consumes from a queue. It sets no prefetch if that is 0.
func StartConsumer(s *Sidecar, queue string, prefetch int) (*amqp091.Channel, <-chan amqp091.Delivery) {
	s.World.T.Helper()
	ch, err := s.Worker().Conn.Channel()
	require.NoError(s.World.T, err)
	if prefetch > 0 {
		require.NoError(s.World.T, ch.Qos(prefetch, 0, false))
	}
	jobs, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(s.World.T, err)
	return ch, jobs
}

// SendJob publishes a persistent job with a key and a message ID to the queue of [World.WithJobs].
func SendJob(w *World, key, id string) {
	w.T.Helper()
	job := amqp091.Publishing{Headers: amqp091.Table{"target": key}, MessageId: id, DeliveryMode: amqp091.Persistent}
	require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
}

// AwaitJob returns the next delivery.
func AwaitJob(w *World, jobs <-chan amqp091.Delivery) amqp091.Delivery {
	w.T.Helper()
	select {
	case d, ok := <-jobs:
		if ok {
			return d
		}
	case <-time.After(30 * time.Second):
	}
	w.T.Fatal("no job has come")
	return amqp091.Delivery{}
}

// NextJob waits for the next job of an actor.
func NextJob(t testing.TB, deliveries <-chan amqp091.Delivery) amqp091.Delivery {
	t.Helper()
	select {
	case d := <-deliveries:
		return d
	case <-time.After(40 * time.Second):
		t.Fatal("no job")
		return amqp091.Delivery{}
	}
}

// TakeFromNewQueue gives the worker of a sidecar one job, from a queue whose name ends as given.
func TakeFromNewQueue(t *testing.T, s *Sidecar, suffix, body string) amqp091.Delivery {
	t.Helper()
	direct, queue := s.World.Channel, s.World.Queue+suffix
	_, err := direct.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = direct.QueueDelete(queue, false, false, false) })
	require.NoError(t, direct.Publish("", queue, false, false, amqp091.Publishing{Body: []byte(body)}))
	jobs, err := s.Worker().Channel.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	return Receive(t, "a job", jobs)
}

// MessageWithLease returns a message that names the lease of a job.
func MessageWithLease(job amqp091.Delivery, body string, dropIfLost bool) amqp091.Publishing {
	headers := amqp091.Table{fence.HeaderLease: job.Headers[jobs.HeaderJobLease], "target": "x", "x-fencerider-drop-if-lost": dropIfLost}
	return amqp091.Publishing{Headers: headers, Body: []byte(body)}
}

// RequireOnlyResult waits for the first message in the queue of results, and checks its body.
func RequireOnlyResult(w *World, want string) {
	w.T.Helper()
	var bodies []string
	leasetest.Eventually(w.T, "a result arrives", func() bool {
		for _, m := range w.DrainQueue() {
			bodies = append(bodies, string(m.Body))
		}
		return len(bodies) > 0
	})
	require.Equal(w.T, []string{want}, bodies)
}

// WorldWithMaxRequeues has a queue of jobs with dead letters, and a rule with max_requeues. Its dead letters go to the world's queue.
func WorldWithMaxRequeues(t *testing.T, maxRequeues int, arguments amqp091.Table) *World {
	t.Helper()
	w := NewWorld(t)
	w.WithJobs("max_requeues: " + strconv.Itoa(maxRequeues))
	all := amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": w.Queue}
	for name, value := range arguments {
		all[name] = value
	}
	_, err := w.Channel.QueueDelete(w.Queue+"-jobs", false, false, false)
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(w.Queue+"-jobs", true, false, false, false, all)
	require.NoError(t, err)
	return w
}

// AwaitDeadLetter waits for a message in the world's queue, and removes it. See [WorldWithMaxRequeues].
func AwaitDeadLetter(w *World) (message amqp091.Delivery) {
	w.T.Helper()
	leasetest.Eventually(w.T, "a dead letter", func() bool {
		var found bool
		var err error
		message, found, err = w.Channel.Get(w.Queue, true)
		return err == nil && found
	})
	return message
}
