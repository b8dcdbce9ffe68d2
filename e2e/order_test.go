package e2e

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// jobQueue is a queue of numbered jobs.
type jobQueue struct {
	*harness.World
	name string
	sent int
}

// eachQueueType runs a test with a classic queue, and with a quorum queue that drops a job at its third return.
func eachQueueType(t *testing.T, singleActive bool, test func(t *testing.T, q *jobQueue)) {
	t.Helper()
	for kind, args := range map[string]amqp091.Table{"classic": {}, "quorum": {"x-delivery-limit": 2}} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs()
			q := &jobQueue{World: w, name: w.Queue + "-jobs"}
			args["x-queue-type"], args["x-single-active-consumer"] = kind, singleActive
			_, err := w.Channel.QueueDelete(q.name, false, false, false)
			require.NoError(t, err)
			_, err = w.Channel.QueueDeclare(q.name, true, false, false, false, args)
			require.NoError(t, err)
			test(t, q)
		})
	}
}

// send publishes a job for each letter, which is the job's target.
func (q *jobQueue) send(targets string) {
	q.T.Helper()
	for target := range strings.SplitSeq(targets, "") {
		body, err := json.Marshal(job{target, q.sent})
		require.NoError(q.T, err)
		m := amqp091.Publishing{Body: body, Headers: amqp091.Table{"target": target}}
		require.NoError(q.T, q.Channel.Publish("", q.name, false, false, m))
		q.sent++
	}
}

// replica starts a sidecar whose leases outlast a busy machine's pauses.
func (q *jobQueue) replica(settings ...string) *harness.Sidecar {
	s := q.Start("plain", append(settings, "FENCERIDER_TTL_DEFAULT=30s")...)
	s.WaitReady()
	return s
}

// ackInOrder acknowledges the next jobs, which must have these numbers and be first runs.
func (q *jobQueue) ackInOrder(jobs <-chan amqp091.Delivery, numbers ...int) {
	q.T.Helper()
	for _, n := range numbers {
		d := expectNextJob(q.World, jobs, n)
		require.False(q.T, d.Redelivered, "the first run of job %d is marked as redelivered", n)
		require.NoError(q.T, d.Ack(false))
	}
}

// assertIdle checks that a worker gets no job for a time.
func (q *jobQueue) assertIdle(jobs <-chan amqp091.Delivery, d time.Duration) {
	q.T.Helper()
	select {
	case early := <-jobs:
		q.T.Fatalf("a job starts too early: %s", early.Body)
	case <-time.After(d):
	}
}

const behindAnotherReplica = "another client holds the key's lease"

// The successor's prefetch is full of later jobs by the time that the earlier ones are back in the queue.
func TestSingleActiveConsumerKeepsTheOrderThroughAGracefulStop(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"ack", "requeue", "close"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			eachQueueType(t, true, func(t *testing.T, q *jobQueue) {
				a, b := q.replica(), q.replica()
				q.send("xxxxxxxx")
				ch, jobs := startConsumer(a, q.name, 3)
				running := expectNextJob(q.World, jobs, 0)
				_, jobs = startConsumer(b, q.name, 3)

				require.NoError(t, ch.Cancel(running.ConsumerTag, false))
				q.assertIdle(jobs, leaseclient.TurnLifetime)
				switch end {
				case "ack":
					require.NoError(t, running.Ack(false))
				case "requeue":
					require.NoError(t, running.Nack(false, true))
				}
				require.NoError(t, ch.Close())

				if end != "ack" {
					require.NoError(t, expectNextJob(q.World, jobs, 0).Ack(false))
				}
				q.ackInOrder(jobs, 1, 2, 3, 4, 5, 6, 7)
			})
		})
	}
}

func TestSingleActiveConsumerKeepsTheOrderThroughTwoStopsAtOnce(t *testing.T) {
	t.Parallel()
	eachQueueType(t, true, func(t *testing.T, q *jobQueue) {
		a, b, c := q.replica(), q.replica(), q.replica()
		q.send("xxxxxxxx")
		first, jobs := startConsumer(a, q.name, 3)
		running := expectNextJob(q.World, jobs, 0)
		second, jobs := startConsumer(b, q.name, 3)

		require.NoError(t, first.Cancel(running.ConsumerTag, false))
		q.assertIdle(jobs, time.Second)
		_, jobs = startConsumer(c, q.name, 3)
		require.NoError(t, second.Close())
		q.assertIdle(jobs, time.Second)
		require.NoError(t, running.Ack(false))

		// A delivery can cross the close of the second channel, and is then marked as redelivered.
		for n := 1; n <= 7; n++ {
			require.NoError(t, expectNextJob(q.World, jobs, n).Ack(false))
		}
	})
}

func TestLongJobOfAStoppingWorkerDelaysOnlyItsOwnKey(t *testing.T) {
	t.Parallel()
	eachQueueType(t, false, func(t *testing.T, q *jobQueue) {
		a, b := q.replica(), q.replica()
		q.send("xxyyz")
		ch, jobs := startConsumer(a, q.name, 5)
		long, short := expectNextJob(q.World, jobs, 0), expectNextJob(q.World, jobs, 2)
		q.ackInOrder(jobs, 4)
		require.NoError(t, ch.Cancel(long.ConsumerTag, false))
		_, jobs = startConsumer(b, q.name, 5)
		q.send("xy")
		waitForJobStatus(b, behindAnotherReplica)

		require.NoError(t, short.Ack(false))
		q.ackInOrder(jobs, 3, 6)

		require.NoError(t, long.Ack(false))
		q.ackInOrder(jobs, 1, 5)
	})
}

// The job returns to a replica where another channel is already waiting for a job of the first replica.
func TestRequeuedJobDoesNotWaitForLaterJobs(t *testing.T) {
	t.Parallel()
	eachQueueType(t, false, func(t *testing.T, q *jobQueue) {
		// A request that times out starts again, which would hide the wait.
		const longRequests, beforeTheirTimeout = "FENCERIDER_LEND_WAIT=30s", 25 * time.Second
		a, b := q.replica(longRequests), q.replica(longRequests)
		// The queue serves these consumers in turn.
		_, first := startConsumer(a, q.name, 4)
		_, second := startConsumer(a, q.name, 4)
		_, third := startConsumer(b, q.name, 4)
		_, fourth := startConsumer(b, q.name, 4)
		q.send("xx")
		var running amqp091.Delivery
		next := func() {
			select {
			case running = <-first:
			case running = <-second:
			case running = <-third:
			case running = <-fourth:
			case <-time.After(beforeTheirTimeout):
				t.Fatal("the replicas wait for each other")
			}
		}
		next()
		q.send("x")
		q.assertIdle(third, time.Second)

		require.NoError(t, running.Nack(false, true))
		for range q.sent {
			next()
			require.NoError(t, running.Ack(false))
		}
	})
}
