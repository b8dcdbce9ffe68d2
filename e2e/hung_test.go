package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestUnackedJobBlocksOnlyItsOwnKeyAndRaisesAnAlert(t *testing.T) {
	t.Parallel()
	eachQueueType(t, false, func(t *testing.T, q *jobQueue) {
		s := q.replica("FENCERIDER_JOB_TIMEOUT=4s")
		q.send("x")
		_, jobs := startConsumer(s, q.name, 4)
		forgotten := expectNextJob(q.World, jobs, 0)
		require.NoError(t, expectNextJob(q.World, jobs, 0).Ack(false))

		q.send(strings.Repeat("x", 60) + "yz")
		q.ackInOrder(jobs, 61, 62)

		leasetest.EventuallyIn(t, time.Minute, "the alert is raised", func() bool {
			return s.Metric(`fencerider_alerts_total{kind="job_hung"}`) == 1 && strings.Contains(s.Logs(), "restart the worker")
		})
		require.NoError(t, forgotten.Ack(false))
		expectNextJob(q.World, jobs, 1)
	})
}

func TestSidecarThatMayNotRunAKeyLeavesItToOthers(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"stale attempt", "revocation"} {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			eachQueueType(t, false, func(t *testing.T, q *jobQueue) {
				a, b := q.replica("FENCERIDER_LEND_PAUSE=10m"), q.replica()
				q.send("x")
				ch, jobs := startConsumer(a, q.name, 4)
				old := expectNextJob(q.World, jobs, 0)
				require.NoError(t, ch.Cancel(old.ConsumerTag, false))
				_, jobs = startConsumer(b, q.name, 4)
				q.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateReleased)
				require.NoError(t, expectNextJob(q.World, jobs, 0).Ack(false))
				if cause == "revocation" {
					require.NoError(t, old.Ack(false))
				}
				startConsumer(a, q.name, 4)

				for n := 1; n <= 6; n++ {
					q.send("x")
					require.NoError(t, expectNextJob(q.World, jobs, n).Ack(false))
				}
			})
		})
	}
}

func TestLongJobsCostAWaitingJobNoAttempt(t *testing.T) {
	t.Parallel()
	eachQueueType(t, false, func(t *testing.T, q *jobQueue) {
		a, b := q.replica(), q.replica()
		q.send("x")
		_, first := startConsumer(a, q.name, 1)
		x := expectNextJob(q.World, first, 0)
		_, second := startConsumer(b, q.name, 1)
		q.send("xy")
		y := expectNextJob(q.World, second, 2)

		q.assertIdle(second, 12*time.Second) // longer than FENCERIDER_LEND_WAIT
		require.NoError(t, y.Ack(false))
		require.NoError(t, x.Ack(false))

		assert.Empty(t, expectNextJob(q.World, second, 1).Headers["x-delivery-count"])
	})
}

func TestRestartEndsTheProcessesOfAPoolUnlessAnotherJobMayRun(t *testing.T) {
	t.Parallel()
	// At SIGTERM the pool lets its process finish, unless that process has got the signal, too.
	const pool = `mkfifo "$1/$$"; (read -r line <"$1/$$"; echo spared) & exec 3>"$1/$$"
trap 'exec 3>&-; wait; echo end; exit' TERM; echo start; wait`
	for name, c := range map[string]struct {
		// queue is the end of the name of the other job's queue.
		queue         string
		headers       amqp091.Table
		acks, hangsUp bool
		want          string
	}{
		"a finished job":                    {queue: "-jobs", headers: amqp091.Table{"target": "y"}, acks: true, want: "end"},
		"an acknowledged job without a key": {queue: "-jobs", acks: true, want: "spared"},
		"a job without a key":               {queue: "-jobs", want: "spared"},
		"a job without its channel":         {queue: "-jobs", hangsUp: true, want: "spared"},
		"a queue without a rule":            {want: "spared"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := harness.NewWorld(t), &harness.Output{}
			w.WithJobs()
			s := w.StartWith("guarded", out, []string{"exec", "--grace", "5m", "--", "sh", "-c", pool, "sh", t.TempDir()})
			s.WaitForOutput(out, "start")

			require.NoError(t, w.Channel.Publish("", w.Queue+c.queue, false, false, amqp091.Publishing{Headers: c.headers}))
			ch, jobs := startConsumer(s, w.Queue+c.queue, 1)
			other := awaitJob(w, jobs)
			require.NoError(t, ch.Cancel(other.ConsumerTag, false))
			if c.hangsUp {
				require.NoError(t, ch.Close())
				leasetest.Eventually(t, "another worker takes the job", func() bool {
					_, got, _ := w.Channel.Get(w.Queue+c.queue, true)
					return got
				})
			} else if c.acks {
				require.NoError(t, other.Ack(false))
			}

			w.QueueJobs("x", "x")
			_, jobs = startConsumer(s, w.Queue+"-jobs", 2)
			awaitJob(w, jobs)
			w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)

			s.WaitForOutput(out, "start\n"+c.want)
		})
	}
}
