package e2e

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// newLimitedQueue returns a quorum queue of jobs with a delivery limit.
func newLimitedQueue(t *testing.T, limit int) *jobQueue {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs()
	q := &jobQueue{World: w, name: w.Queue + "-jobs"}
	_, err := w.Channel.QueueDelete(q.name, false, false, false)
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(q.name, true, false, false, false, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": limit})
	require.NoError(t, err)
	return q
}

// pollOnce connects, does a job if basic.get returns one, and disconnects. It returns the number of that job.
func (q *jobQueue) pollOnce(s *harness.Sidecar) (done []int) {
	q.T.Helper()
	conn := s.Worker().Conn
	ch, err := conn.Channel()
	require.NoError(q.T, err)
	d, ok, err := ch.Get(q.name, false)
	require.NoError(q.T, err)
	if ok {
		require.NoError(q.T, d.Ack(false))
		done = append(done, decodeJob(q.T, d).N)
	}
	require.NoError(q.T, conn.Close())
	return done
}

func TestBacklogOfABusyKeyOutlivesShortLivedPollers(t *testing.T) {
	t.Parallel()
	const limit, polls = 5, 20
	q := newLimitedQueue(t, limit)
	a, b := q.replica(), q.replica()
	q.send("x")
	ch, jobs := startConsumer(a, q.name, 1)
	long := expectNextJob(q.World, jobs, 0)
	require.NoError(t, ch.Cancel(long.ConsumerTag, false))

	q.send("xxx")
	for range polls {
		require.Empty(t, q.pollOnce(b), "a job of the busy target")
	}
	require.NoError(t, long.Ack(false))

	var done []int
	leasetest.Eventually(t, "all jobs have run", func() bool {
		done = append(done, q.pollOnce(b)...)
		return len(done) == q.sent-1
	})
	require.ElementsMatch(t, []int{1, 2, 3}, done)
}

func TestAlertNamesAJobThatStoppingSidecarsKeepRequeuing(t *testing.T) {
	t.Parallel()
	const limit, firstAlert = 20, 5
	q := newLimitedQueue(t, limit)
	q.send("x")
	ch, jobs := startConsumer(q.replica(), q.name, 1)
	long := expectNextJob(q.World, jobs, 0)
	require.NoError(t, ch.Cancel(long.ConsumerTag, false))
	q.send("x")

	for returns := 1; returns <= firstAlert; returns++ {
		s := q.replica()
		startConsumer(s, q.name, 1)
		waitForJobStatus(s, behindAnotherReplica)
		s.Stop()

		if returns < firstAlert {
			require.NotContains(t, s.Logs(), "job_at_risk")
		} else {
			require.Contains(t, s.Logs(), `"alert":"job_at_risk","target_id":"x","queue":"`+q.name+`"`)
		}
	}
}
