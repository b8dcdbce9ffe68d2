package e2e

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// stalling is a sidecar whose leases outlast a stall. Its queue has the jobs 0 and 1 of the target x.
type stalling struct {
	*harness.Sidecar
	relay *harness.HeartbeatRelay
}

func newStalling(t *testing.T, fenced bool) stalling {
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(fenced)
	relay := w.HeartbeatRelay()
	s := w.Start("plain", relay.Setting, "FENCERIDER_TTL_DEFAULT=5m")
	s.Ready()
	publishJobs(w, w.Queue+"-jobs", "x", "x")
	return stalling{s, relay}
}

func (s stalling) connects(fate harness.Fate) *amqp091.Channel {
	return s.World.ChannelWith(fate, s.AMQP)
}

func (s stalling) consumes(ch *amqp091.Channel) <-chan amqp091.Delivery {
	require.NoError(s.World.T, ch.Qos(1, 0, false))
	jobs, err := ch.Consume(s.World.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(s.World.T, err)
	return jobs
}

func (s stalling) finishes(job amqp091.Delivery, publisher *amqp091.Channel) {
	result := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte("result")}
	require.NoError(s.World.T, publisher.Publish("", s.World.Queue, false, false, result))
	require.NoError(s.World.T, job.Ack(false))
}

func (s stalling) awaitsClose() {
	require.True(s.World.T, harness.Soon(s.relay.Closed), "RabbitMQ closes the exposed connection")
}

func (s stalling) reruns(cause string) int {
	return int(s.Metric(`fencerider_job_reruns_total{cause="` + cause + `"}`))
}

func TestJobRunsAgainIfAStallHasClosedItsPublisher(t *testing.T) {
	t.Parallel()
	for name, fenced := range map[string]bool{"fenced": true, "unfenced": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStalling(t, fenced)
			jobs, publisher := s.consumes(s.connects(harness.Kept)), s.connects(harness.Exposed)
			job := nextJobIs(s.World, jobs, 0)

			resume := s.Stall()
			s.finishes(job, publisher)
			s.awaitsClose()
			resume()

			s.finishes(nextJobIs(s.World, jobs, 0), s.connects(harness.Kept))

			nextJobIs(s.World, jobs, 1)
			leasetest.Eventually(t, "the result arrives", func() bool { return s.World.Waiting(s.World.Queue) > 0 })
			assert.Equal(t, 1, s.reruns("sidecar_stalled")+s.reruns("write_refused"), "a fenced message can be refused first")
		})
	}
}

func TestRerunIsCountedIfAStallHasClosedTheConsumer(t *testing.T) {
	t.Parallel()
	s := newStalling(t, true)
	consumer := s.connects(harness.Exposed)
	require.NoError(t, consumer.Confirm(false))
	job := nextJobIs(s.World, s.consumes(consumer), 0)

	resume := s.Stall()
	require.NoError(t, job.Ack(false))
	s.awaitsClose()
	resume()
	leasetest.Eventually(t, "the worker is told", consumer.IsClosed)

	nextJobIs(s.World, s.consumes(s.connects(harness.Kept)), 0)
	assert.Equal(t, 1, s.reruns("sidecar_stalled"))
}

func TestJobRunsOnceIfItsPublisherIsCutWithoutAStall(t *testing.T) {
	t.Parallel()
	s := newStalling(t, false)
	jobs, publisher := s.consumes(s.connects(harness.Kept)), s.connects(harness.Exposed)
	job := nextJobIs(s.World, jobs, 0)

	s.relay.Cut()
	leasetest.Eventually(t, "the worker is told", publisher.IsClosed)
	s.finishes(job, s.connects(harness.Kept))

	nextJobIs(s.World, jobs, 1)
	requireOnlyResult(s.World, "result")
}
