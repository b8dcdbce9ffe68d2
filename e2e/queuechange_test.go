package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const cancelledAlerts = `fencerider_alerts_total{kind="consumer_cancelled"}`

// startWithWaitingJobs gives a worker the job job-0, while job-1 and job-2 of the same key wait in its sidecar.
func startWithWaitingJobs(t *testing.T, w *harness.World) (s *harness.Sidecar, worker *harness.Worker, first amqp091.Delivery) {
	t.Helper()
	s = startWithPolicyLine(t, w, "")
	worker = s.Worker()
	require.NoError(t, worker.Channel.Qos(3, 0, false))
	job := func(n int) amqp091.Publishing {
		return amqp091.Publishing{MessageId: fmt.Sprint("job-", n), Body: []byte(`{"t":"own"}`)}
	}
	first = consumeNewQueue(t, w, worker.Channel)(job(0))
	for n := range 2 {
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job(n+1)))
	}
	leasetest.Eventually(t, "the sidecar has all jobs", func() bool { return len(harness.StatusOfSidecar(t, s).Jobs) == 3 })
	return s, worker, first
}

func TestAlertNamesTheWaitingJobsOfADeletedQueue(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, _, _ := startWithWaitingJobs(t, w)

	const ifEmpty = true
	_, err := w.Channel.QueueDelete(w.Queue+"-jobs", false, ifEmpty, false)
	require.NoError(t, err)

	leasetest.Eventually(t, "the log has the alert", func() bool { return strings.Contains(s.Logs(), "consumer_cancelled") })
	assert.Regexp(t, `"queue":"`+w.Queue+`-jobs","jobs":2,.*"target_ids":\["own","own"\],"message_ids":\["job-1","job-2"\]`, s.Logs())
	assert.EqualValues(t, 1, s.Metric(cancelledAlerts))
}

func TestLogNamesTheWaitingJobsOfEachOfManyDeletedQueues(t *testing.T) {
	t.Parallel()
	const deletions = 25
	w := harness.NewWorld(t)
	s, queue := startWithPolicyLine(t, w, ""), w.Queue+"-jobs"
	worker, job := s.Worker(), amqp091.Publishing{Body: []byte(`{"t":"own"}`)}

	for n := range deletions {
		first := consumeNewQueue(t, w, worker.Channel)(job)
		require.NoError(t, w.Channel.Publish("", queue, false, false, job))
		leasetest.Eventually(t, "the second job waits", func() bool { return len(harness.StatusOfSidecar(t, s).Jobs) == 2 })

		_, err := w.Channel.QueueDelete(queue, false, false, false)
		require.NoError(t, err)

		leasetest.Eventually(t, "the log has the alert", func() bool { return strings.Count(s.Logs(), "consumer_cancelled") == n+1 })
		require.NoError(t, first.Ack(false))
		leasetest.Eventually(t, "no job is left", func() bool { return len(harness.StatusOfSidecar(t, s).Jobs) == 0 })
	}
}

// The steps are those of docs/maintenance.md#change-a-queues-type-or-arguments.
func TestQueueChangesItsTypeWithoutLosingAJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	queue := w.Queue + "-jobs"
	s, worker, first := startWithWaitingJobs(t, w)
	move := func(from, to string) {
		t.Helper()
		for range 2 {
			job, found, err := w.Channel.Get(from, false)
			require.NoError(t, err)
			require.True(t, found)
			require.NoError(t, w.Channel.Publish("", to, false, false, amqp091.Publishing{MessageId: job.MessageId, Body: job.Body}))
			require.NoError(t, job.Ack(false))
		}
		leasetest.Eventually(t, "the jobs have moved", func() bool { return w.QueueDepth(to) == 2 })
	}

	require.NoError(t, worker.Channel.Cancel(first.ConsumerTag, false))
	require.NoError(t, first.Ack(false))
	require.NoError(t, worker.Conn.Close())
	s.Stop()
	leasetest.Eventually(t, "all jobs are ready", func() bool { return w.QueueDepth(queue) == 2 })

	move(queue, w.Queue)
	const ifUnused, ifEmpty = true, true
	_, err := w.Channel.QueueDelete(queue, ifUnused, ifEmpty, false)
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(queue, true, false, false, false, amqp091.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	move(w.Queue, queue)

	jobs, err := startWithPolicyLine(t, w, "").Worker().Channel.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	for _, id := range []string{"job-1", "job-2"} {
		job := harness.Receive(t, id, jobs)
		assert.Equal(t, id, job.MessageId)
		require.NoError(t, job.Ack(false))
	}
	assert.NotContains(t, s.Logs(), "consumer_cancelled")
}
