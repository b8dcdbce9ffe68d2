package operations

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
	harness.EachQueueType(t, false, func(t *testing.T, q *harness.JobQueue) {
		s := q.Replica("FENCERIDER_JOB_TIMEOUT=4s")
		q.SendJobs("x")
		_, jobs := harness.StartConsumer(s, q.Name, 4)
		forgotten := harness.ExpectNextJob(q.World, jobs, 0)
		require.NoError(t, harness.ExpectNextJob(q.World, jobs, 0).Ack(false))

		q.SendJobs(strings.Repeat("x", 60) + "yz")
		q.AckInOrder(jobs, 61, 62)

		leasetest.EventuallyIn(t, time.Minute, "the alert is raised", func() bool {
			return s.Metric(`fencerider_alerts_total{kind="job_hung"}`) == 1 && strings.Contains(s.Logs(), "restart the worker")
		})
		require.NoError(t, forgotten.Ack(false))
		harness.ExpectNextJob(q.World, jobs, 1)
	})
}

func TestSidecarThatMayNotRunAKeyLeavesItToOthers(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"stale attempt", "revocation"} {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			harness.EachQueueType(t, false, func(t *testing.T, q *harness.JobQueue) {
				a, b := q.Replica("FENCERIDER_LEND_PAUSE=10m"), q.Replica()
				q.SendJobs("x")
				ch, jobs := harness.StartConsumer(a, q.Name, 4)
				old := harness.ExpectNextJob(q.World, jobs, 0)
				require.NoError(t, ch.Cancel(old.ConsumerTag, false))
				_, jobs = harness.StartConsumer(b, q.Name, 4)
				q.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateReleased)
				require.NoError(t, harness.ExpectNextJob(q.World, jobs, 0).Ack(false))
				if cause == "revocation" {
					require.NoError(t, old.Ack(false))
				}
				harness.StartConsumer(a, q.Name, 4)

				for n := 1; n <= 6; n++ {
					q.SendJobs("x")
					require.NoError(t, harness.ExpectNextJob(q.World, jobs, n).Ack(false))
				}
			})
		})
	}
}

func TestLongJobsCostAWaitingJobNoAttempt(t *testing.T) {
	t.Parallel()
	harness.EachQueueType(t, false, func(t *testing.T, q *harness.JobQueue) {
		a, b := q.Replica(), q.Replica()
		q.SendJobs("x")
		_, first := harness.StartConsumer(a, q.Name, 1)
		x := harness.ExpectNextJob(q.World, first, 0)
		_, second := harness.StartConsumer(b, q.Name, 1)
		q.SendJobs("xy")
		y := harness.ExpectNextJob(q.World, second, 2)

		q.AssertIdle(second, 12*time.Second) // longer than FENCERIDER_LEND_WAIT
		require.NoError(t, y.Ack(false))
		require.NoError(t, x.Ack(false))

		assert.Empty(t, harness.ExpectNextJob(q.World, second, 1).Headers["x-delivery-count"])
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
			ch, jobs := harness.StartConsumer(s, w.Queue+c.queue, 1)
			other := harness.AwaitJob(w, jobs)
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
			_, jobs = harness.StartConsumer(s, w.Queue+"-jobs", 2)
			harness.AwaitJob(w, jobs)
			w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)

			s.WaitForOutput(out, "start\n"+c.want)
		})
	}
}
