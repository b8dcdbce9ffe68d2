package operations

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMisspelledKeyShowsInStatusAndMetrics(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	w.QueueJobs("x")
	s := w.Start("plain")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)

	require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))
	assert.False(t, harness.StatusHas(s, "jobs without a lease"))

	for range 2 {
		misspelt := amqp091.Publishing{Headers: amqp091.Table{"tagret": "a-private-value"}}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, misspelt))
		require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))
	}

	assert.Equal(t, 2.0, s.Metric("fencerider_unleased_jobs_total"))
	_, status := harness.ExitCode(w.Command(harness.ClientSettings(s), "status"))
	assert.Contains(t, status, "; jobs without a lease: 2 since the start\n")
	assert.Regexp(t, w.Queue+`-jobs +2 times .*header\.target`, status)
	assert.NotContains(t, status, "a-private-value")
}

func TestRefusalNamesTheKeyThatTheJobLacks(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	s := w.Start("plain")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	misspelt := amqp091.Publishing{Headers: amqp091.Table{"tagret": "a-private-value"}}
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, misspelt))
	harness.AwaitJob(w, jobs)

	refusal, err := s.Put("result", `{"target":"x"}`)

	require.NoError(t, err)
	assert.Regexp(t, `lease_lost.*a job at the worker has no lease.*header\.target`, refusal.Body)
	assert.NotContains(t, refusal.Body, "a-private-value")
}

func TestKindThatMatchesNoWhenShowsInLogStatusAndMetrics(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("when: {header.task: tasks.ship}")
	s := w.Start("plain")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 3)

	for _, task := range []string{"tasks.ship", "tasks.refund", "tasks.refund"} {
		job := amqp091.Publishing{Headers: amqp091.Table{"task": task, "target": "x"}}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
		harness.AwaitJob(w, jobs)
	}

	assert.Equal(t, 2.0, s.Metric("fencerider_unleased_jobs_total"))
	assert.Equal(t, 2.0, s.Metric(`fencerider_unleased_jobs_by_kind_total{kind="tasks.refund"}`))
	_, status := s.RunCommand("status")
	assert.Contains(t, status, "(tasks.ship)")
	assert.Regexp(t, `\(tasks.refund\) +2 times +the job doesn't match the "when" conditions`, status)
	leasetest.Eventually(t, "the log names the kind", func() bool { return strings.Contains(s.Logs(), `"kind":"tasks.refund"`) })
}

func TestRefusedWriteOfAJobWithoutALeaseRaisesTheAlert(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	s := w.Start("plain")
	s.WaitReady()
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Body: []byte("names no target")}))
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	job := harness.AwaitJob(w, jobs)

	answer, err := s.Put("x", `{"target":"x"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code)
	require.NoError(t, job.Ack(false))

	harness.WaitForJobStatus(s, "dropped results (")
	assert.InDelta(t, 1, s.Metric(`fencerider_alerts_total{kind="lost_result"}`), 0)
}

func TestMisspelledQueueLogsAWarningAndADroppedResult(t *testing.T) {
	t.Parallel()
	const lostResults = `fencerider_alerts_total{kind="lost_result"}`
	for _, top := range []string{"", "unleased_writes: pass\n"} {
		s := harness.StartWithPolicy(t, top+harness.HintedPolicy)
		refusedJob := func(ending string) amqp091.Delivery {
			job := harness.TakeFromNewQueue(t, s, ending, `{"t":"x"}`)
			answer, err := s.Put("without-a-rule", `{"t":"x"}`)
			require.NoError(t, err)
			require.Equal(t, http.StatusForbidden, answer.Code)
			return job
		}

		require.NoError(t, refusedJob("-jbos").Acknowledger.(*amqp091.Channel).Close())
		leasetest.Eventually(t, "a warning names the queue", func() bool { return strings.Contains(s.Logs(), `"queue":"`+s.World.Queue+`-jbos"`) })
		assert.Zero(t, s.Metric(lostResults), "for a job that comes back")

		require.NoError(t, refusedJob("-josb").Ack(false))
		harness.WaitForCommandOutput(s, "status", "dropped results (", "-josb a job has no rule")
		assert.InDelta(t, 1, s.Metric(lostResults), 0)
	}
}

func TestQueuesOfRepliesAndControlMessagesGetNoWarning(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, harness.HintedPolicy)
	ch, prefix := s.Worker().Channel, s.World.Queue
	for _, c := range []struct {
		name               string
		exclusive, autoAck bool
		arguments          amqp091.Table
	}{
		{name: "", exclusive: true},
		{name: prefix + "-exclusive", exclusive: true},
		{name: prefix + "-expiring", arguments: amqp091.Table{"x-expires": 60_000}},
		{name: prefix, autoAck: true},
	} {
		q, err := ch.QueueDeclare(c.name, !c.exclusive, false, c.exclusive, false, c.arguments)
		require.NoError(t, err)
		messages, err := ch.Consume(q.Name, "", c.autoAck, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, s.World.Channel.Publish("", q.Name, false, false, amqp091.Publishing{}))
		harness.Receive(t, "a message", messages)
	}

	assert.False(t, harness.StatusHas(s, "without a lease"))
	assert.NotContains(t, s.Logs(), "without a lease")
}

func TestWorkerThatDeclaresLeaseIDsButSendsNoneIsWarned(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("lost_job: names_lease")
	s := w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m")
	s.WaitReady()
	harness.PublishJobs(w, w.Queue+"-jobs", "x")
	ch, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	harness.ExpectNextJob(w, jobs, 0)

	s.MustPut("first", `{"target":"x"}`)
	leasetest.Eventually(t, "the log warns", func() bool { return strings.Contains(s.Logs(), "a write has no lease ID header") })

	require.NoError(t, ch.Close())
	_, jobs = harness.StartConsumer(s, w.Queue+"-jobs", 1)
	again := harness.ExpectNextJob(w, jobs, 0)
	answer, err := s.Put("second", `{"target":"x"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code, "beside the stale attempt")
	require.NoError(t, again.Ack(false))
	harness.WaitForCommandOutput(s, "status", "dropped results (", "does not send the lease ID with every write")
}

func TestDroppedResultListsTheJobsThatMayHaveWritten(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	s, queue := w.Start("plain"), w.Queue+"-jobs"
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, queue, 10)
	run := func(id, target string) amqp091.Delivery {
		job := amqp091.Publishing{Headers: amqp091.Table{"task": "ship", "id": id, "target": target}}
		require.NoError(t, w.Channel.Publish("", queue, false, false, job))
		return harness.AwaitJob(w, jobs)
	}
	lose := func(job amqp091.Delivery) {
		answer, err := s.Put("other", `{"target":"other"}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusForbidden, answer.Code)
		require.NoError(t, job.Ack(false))
	}

	lose(run("\x1b"+strings.Repeat("x", 1000), "a"))
	bounded := queue + " (ship, id ?" + strings.Repeat("x", 254) + ")"
	harness.WaitForCommandOutput(s, "status", "other "+bounded+" lease_lost")
	leasetest.Eventually(t, "the alert names the job", func() bool { return strings.Contains(s.Logs(), `"job":"`+bounded+`"`) })

	for _, id := range strings.Fields("b c d e f g") {
		run(id, id)
	}
	lose(run("keyless", ""))
	harness.WaitForCommandOutput(s, "status", "one of 7 jobs: "+queue+" (ship, id keyless) or "+queue+" (ship, id b) or", "(ship, id e) or others")
}
