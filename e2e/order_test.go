package e2e

import (
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// The successor's prefetch is full of later jobs by the time that the earlier ones are back in the queue.
func TestSingleActiveConsumerKeepsTheOrderThroughAGracefulStop(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"ack", "requeue", "close"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			harness.EachQueueType(t, true, func(t *testing.T, q *harness.JobQueue) {
				a, b := q.Replica(), q.Replica()
				q.SendJobs("xxxxxxxx")
				ch, jobs := harness.StartConsumer(a, q.Name, 3)
				running := harness.ExpectNextJob(q.World, jobs, 0)
				_, jobs = harness.StartConsumer(b, q.Name, 3)

				require.NoError(t, ch.Cancel(running.ConsumerTag, false))
				q.AssertIdle(jobs, leaseclient.TurnLifetime)
				switch end {
				case "ack":
					require.NoError(t, running.Ack(false))
				case "requeue":
					require.NoError(t, running.Nack(false, true))
				}
				require.NoError(t, ch.Close())

				if end != "ack" {
					require.NoError(t, harness.ExpectNextJob(q.World, jobs, 0).Ack(false))
				}
				q.AckInOrder(jobs, 1, 2, 3, 4, 5, 6, 7)
			})
		})
	}
}

func TestSingleActiveConsumerKeepsTheOrderThroughTwoStopsAtOnce(t *testing.T) {
	t.Parallel()
	harness.EachQueueType(t, true, func(t *testing.T, q *harness.JobQueue) {
		a, b, c := q.Replica(), q.Replica(), q.Replica()
		q.SendJobs("xxxxxxxx")
		first, jobs := harness.StartConsumer(a, q.Name, 3)
		running := harness.ExpectNextJob(q.World, jobs, 0)
		second, jobs := harness.StartConsumer(b, q.Name, 3)

		require.NoError(t, first.Cancel(running.ConsumerTag, false))
		q.AssertIdle(jobs, time.Second)
		_, jobs = harness.StartConsumer(c, q.Name, 3)
		require.NoError(t, second.Close())
		q.AssertIdle(jobs, time.Second)
		require.NoError(t, running.Ack(false))

		// A delivery can cross the close of the second channel, and is then marked as redelivered.
		for n := 1; n <= 7; n++ {
			require.NoError(t, harness.ExpectNextJob(q.World, jobs, n).Ack(false))
		}
	})
}

func TestLongJobOfAStoppingWorkerDelaysOnlyItsOwnKey(t *testing.T) {
	t.Parallel()
	harness.EachQueueType(t, false, func(t *testing.T, q *harness.JobQueue) {
		a, b := q.Replica(), q.Replica()
		q.SendJobs("xxyyz")
		ch, jobs := harness.StartConsumer(a, q.Name, 5)
		long, short := harness.ExpectNextJob(q.World, jobs, 0), harness.ExpectNextJob(q.World, jobs, 2)
		q.AckInOrder(jobs, 4)
		require.NoError(t, ch.Cancel(long.ConsumerTag, false))
		_, jobs = harness.StartConsumer(b, q.Name, 5)
		q.SendJobs("xy")
		harness.WaitForJobStatus(b, harness.BehindAnotherReplica)

		require.NoError(t, short.Ack(false))
		q.AckInOrder(jobs, 3, 6)

		require.NoError(t, long.Ack(false))
		q.AckInOrder(jobs, 1, 5)
	})
}

// The job returns to a replica where another channel is already waiting for a job of the first replica.
func TestRequeuedJobDoesNotWaitForLaterJobs(t *testing.T) {
	t.Parallel()
	harness.EachQueueType(t, false, func(t *testing.T, q *harness.JobQueue) {
		// A request that times out starts again, which would hide the wait.
		const longRequests, beforeTheirTimeout = "FENCERIDER_LEND_WAIT=30s", 25 * time.Second
		a, b := q.Replica(longRequests), q.Replica(longRequests)
		// The queue serves these consumers in turn.
		_, first := harness.StartConsumer(a, q.Name, 4)
		_, second := harness.StartConsumer(a, q.Name, 4)
		_, third := harness.StartConsumer(b, q.Name, 4)
		_, fourth := harness.StartConsumer(b, q.Name, 4)
		q.SendJobs("xx")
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
		q.SendJobs("x")
		q.AssertIdle(third, time.Second)

		require.NoError(t, running.Nack(false, true))
		for range q.Sent {
			next()
			require.NoError(t, running.Ack(false))
		}
	})
}
