package operations

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// newLimitedQueue returns a quorum queue of jobs with a delivery limit.
func newLimitedQueue(t *testing.T, limit int) *harness.JobQueue {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs()
	q := &harness.JobQueue{World: w, Name: w.Queue + "-jobs"}
	_, err := w.Channel.QueueDelete(q.Name, false, false, false)
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(q.Name, true, false, false, false, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": limit})
	require.NoError(t, err)
	return q
}

func TestBacklogOfABusyKeyOutlivesShortLivedPollers(t *testing.T) {
	t.Parallel()
	const limit, polls = 5, 20
	q := newLimitedQueue(t, limit)
	a, b := q.Replica(), q.Replica()
	q.SendJobs("x")
	ch, jobs := harness.StartConsumer(a, q.Name, 1)
	long := harness.ExpectNextJob(q.World, jobs, 0)
	require.NoError(t, ch.Cancel(long.ConsumerTag, false))

	q.SendJobs("xxx")
	for range polls {
		require.Empty(t, q.PollOnce(b), "a job of the busy target")
	}
	require.NoError(t, long.Ack(false))

	var done []int
	leasetest.Eventually(t, "all jobs have run", func() bool {
		done = append(done, q.PollOnce(b)...)
		return len(done) == q.Sent-1
	})
	require.ElementsMatch(t, []int{1, 2, 3}, done)
}

func TestAlertNamesAJobThatStoppingSidecarsKeepRequeuing(t *testing.T) {
	t.Parallel()
	const limit, firstAlert = 20, 5
	q := newLimitedQueue(t, limit)
	q.SendJobs("x")
	ch, jobs := harness.StartConsumer(q.Replica(), q.Name, 1)
	long := harness.ExpectNextJob(q.World, jobs, 0)
	require.NoError(t, ch.Cancel(long.ConsumerTag, false))
	q.SendJobs("x")

	for returns := 1; returns <= firstAlert; returns++ {
		s := q.Replica()
		harness.StartConsumer(s, q.Name, 1)
		harness.WaitForJobStatus(s, harness.BehindAnotherReplica)
		s.Stop()

		if returns < firstAlert {
			require.NotContains(t, s.Logs(), "job_at_risk")
		} else {
			require.Contains(t, s.Logs(), `"alert":"job_at_risk","target_id":"x","queue":"`+q.Name+`"`)
		}
	}
}
