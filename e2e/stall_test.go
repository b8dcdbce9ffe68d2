package e2e

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// stallFixture is a sidecar whose leases outlast a stall. Its queue has the jobs 0 and 1 of the target x.
type stallFixture struct {
	*harness.Sidecar
	relay *harness.HeartbeatRelay
}

func newStallFixture(t *testing.T, fenced bool) stallFixture {
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(fenced)
	relay := w.HeartbeatRelay()
	s := w.Start("plain", relay.Setting, "FENCERIDER_TTL_DEFAULT=5m")
	s.WaitReady()
	harness.PublishJobs(w, w.Queue+"-jobs", "x", "x")
	return stallFixture{s, relay}
}

func (s stallFixture) connect(fate harness.StallBehavior) *amqp091.Channel {
	return s.World.ChannelWith(fate, s.AMQP)
}

func (s stallFixture) consume(ch *amqp091.Channel) <-chan amqp091.Delivery {
	require.NoError(s.World.T, ch.Qos(1, 0, false))
	jobs, err := ch.Consume(s.World.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(s.World.T, err)
	return jobs
}

func (s stallFixture) finish(job amqp091.Delivery, publisher *amqp091.Channel) {
	result := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte("result")}
	require.NoError(s.World.T, publisher.Publish("", s.World.Queue, false, false, result))
	require.NoError(s.World.T, job.Ack(false))
}

func (s stallFixture) waitForClose() {
	require.True(s.World.T, harness.WaitForSignal(s.relay.Closed), "RabbitMQ closes the exposed connection")
}

func (s stallFixture) retryCount(cause string) int {
	return int(s.Metric(`fencerider_job_reruns_total{cause="` + cause + `"}`))
}

func TestJobRunsAgainIfAStallHasClosedItsPublisher(t *testing.T) {
	t.Parallel()
	for name, fenced := range map[string]bool{"fenced": true, "unfenced": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStallFixture(t, fenced)
			jobs, publisher := s.consume(s.connect(harness.KeptAliveInStall)), s.connect(harness.ClosedInStall)
			job := harness.ExpectNextJob(s.World, jobs, 0)

			resume := s.Stall()
			s.finish(job, publisher)
			s.waitForClose()
			resume()

			s.finish(harness.ExpectNextJob(s.World, jobs, 0), s.connect(harness.KeptAliveInStall))

			harness.ExpectNextJob(s.World, jobs, 1)
			leasetest.Eventually(t, "the result arrives", func() bool { return s.World.QueueDepth(s.World.Queue) > 0 })
			assert.Equal(t, 1, s.retryCount("sidecar_stalled")+s.retryCount("write_refused"), "a fenced message can be refused first")
		})
	}
}

func TestRetryIsCountedIfAStallHasClosedTheConsumer(t *testing.T) {
	t.Parallel()
	s := newStallFixture(t, true)
	consumer := s.connect(harness.ClosedInStall)
	require.NoError(t, consumer.Confirm(false))
	job := harness.ExpectNextJob(s.World, s.consume(consumer), 0)

	resume := s.Stall()
	require.NoError(t, job.Ack(false))
	s.waitForClose()
	resume()
	leasetest.Eventually(t, "the worker is told", consumer.IsClosed)

	harness.ExpectNextJob(s.World, s.consume(s.connect(harness.KeptAliveInStall)), 0)
	assert.Equal(t, 1, s.retryCount("sidecar_stalled"))
}

func TestJobRunsOnceIfItsPublisherIsCutWithoutAStall(t *testing.T) {
	t.Parallel()
	s := newStallFixture(t, false)
	jobs, publisher := s.consume(s.connect(harness.KeptAliveInStall)), s.connect(harness.ClosedInStall)
	job := harness.ExpectNextJob(s.World, jobs, 0)

	s.relay.Cut()
	leasetest.Eventually(t, "the worker is told", publisher.IsClosed)
	s.finish(job, s.connect(harness.KeptAliveInStall))

	harness.ExpectNextJob(s.World, jobs, 1)
	harness.RequireOnlyResult(s.World, "result")
}
