package operations

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	noConsumerMetric = "fencerider_no_consumer_seconds"
	idleWorker       = "echo start; exec sleep 300"
)

// waitWithoutConsumer waits until a sidecar has counted so many seconds without a consumer.
func waitWithoutConsumer(s *harness.Sidecar, seconds float64) {
	s.World.T.Helper()
	leasetest.EventuallyIn(s.World.T, time.Minute, "the time without a consumer is counted", func() bool {
		return s.Metric(noConsumerMetric) >= seconds
	})
}

func TestWorkerWithoutAConsumerShowsAndIsLeftAloneByDefault(t *testing.T) {
	t.Parallel()
	w, out := harness.NewWorld(t), &harness.Output{}
	w.WithJobs()
	link, through := harness.Link(t, w.AMQP)
	s := w.StartWith("guarded", out, []string{"exec", "--", "sh", "-c", idleWorker}, "FENCERIDER_AMQP_URL="+through)
	s.WaitForOutput(out, "start")
	w.QueueJobs("x")
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	harness.AwaitJob(w, jobs)

	link.Cut()
	waitWithoutConsumer(s, 3)

	_, status := s.RunCommand("status")
	assert.Contains(t, status, "ready; a stale attempt may still be running; the worker has had no consumer or job for ")
	assert.Equal(t, http.StatusOK, s.Probe("/readyz"))
	assert.Equal(t, "start\n", out.String())

	harness.StartConsumer(s, w.Queue+"-jobs", 1)
	leasetest.Eventually(t, "a consumer ends the count", func() bool { return s.Metric(noConsumerMetric) == 0 })
}

func TestWorkerThatHasLostItsConsumerIsRestarted(t *testing.T) {
	t.Parallel()
	for name, supervise := range harness.QueueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := harness.NewWorld(t), &harness.Output{}
			w.WithJobs()
			w.Settings = append(w.Settings, "FENCERIDER_NO_CONSUMER_TIMEOUT=6s", "FENCERIDER_TTL_DEFAULT=30s")
			s := supervise(t, w, out)
			s.WaitReady()
			s.WaitForOutput(out, "start")
			w.QueueJobs("x")
			ch, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
			harness.AwaitJob(w, jobs)

			before := out.String()
			require.NoError(t, ch.Close())

			s.WaitForOutput(out, before+"start\n")
			assert.Contains(t, s.Logs(), "restarting the worker because the worker has had no consumer")
			leasetest.Eventually(t, "the stale attempt ends with its worker", func() bool { return s.Metric(`fencerider_jobs{state="lost"}`) == 0 })
			assert.Less(t, s.Metric(noConsumerMetric), 6.0, "the new worker gets the whole time")
		})
	}
}

func TestFixedKeyOfAWorkerWithoutAConsumerGoesToItsStandby(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const limit = "FENCERIDER_NO_CONSUMER_TIMEOUT=3s"
	first, out := w.StartExec("target", idleWorker, nil, limit)
	first.WaitForOutput(out, "start")
	standby, standbyOut := w.StartExec("target", idleWorker, nil, limit)

	assert.Equal(t, 5, first.WaitExitCode())
	assert.Contains(t, first.Logs(), "releasing the lease on the fixed key because the worker has had no consumer")
	standby.WaitForOutput(standbyOut, "start")
}

// A second sidecar, which has no worker, shows when the limit has long passed.
func TestWorkerIsNotRestartedForAMissingConsumer(t *testing.T) {
	t.Parallel()
	// Each case returns what the worker does again and again.
	for name, begin := range map[string]func(t *testing.T, s *harness.Sidecar, broker *leasetest.Link) (again func()){
		"with a consumer of an empty queue": func(_ *testing.T, s *harness.Sidecar, _ *leasetest.Link) func() {
			harness.StartConsumer(s, s.World.Queue+"-jobs", 1)
			return func() {}
		},
		"with a job at the worker": func(t *testing.T, s *harness.Sidecar, _ *leasetest.Link) func() {
			s.World.QueueJobs("x")
			ch, jobs := harness.StartConsumer(s, s.World.Queue+"-jobs", 1)
			require.NoError(t, ch.Cancel(harness.AwaitJob(s.World, jobs).ConsumerTag, false))
			return func() {}
		},
		"with a job that needs no lease": func(t *testing.T, s *harness.Sidecar, _ *leasetest.Link) func() {
			harness.PublishJobs(s.World, s.World.Queue, "x")
			ch, jobs := harness.StartConsumer(s, s.World.Queue, 1)
			require.NoError(t, ch.Cancel(harness.AwaitJob(s.World, jobs).ConsumerTag, false))
			return func() {}
		},
		"while it polls on short connections": func(t *testing.T, s *harness.Sidecar, _ *leasetest.Link) func() {
			return func() {
				k := s.Worker()
				_, _, err := k.Channel.Get(s.World.Queue+"-jobs", false)
				require.NoError(t, err)
				require.NoError(t, k.Conn.Close())
				time.Sleep(time.Second) // the worker's own pause between two polls
			}
		},
		"while the broker is unreachable": func(_ *testing.T, _ *harness.Sidecar, broker *leasetest.Link) func() {
			broker.SetDown(true)
			return func() {}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := harness.NewWorld(t), &harness.Output{}
			w.WithJobs()
			link, through := harness.Link(t, w.AMQP)
			s := w.StartWith("guarded", out, []string{"exec", "--", "sh", "-c", idleWorker},
				"FENCERIDER_AMQP_URL="+through, "FENCERIDER_NO_CONSUMER_TIMEOUT=6s", "FENCERIDER_TTL_DEFAULT=30s")
			s.WaitForOutput(out, "start")
			again := begin(t, s, link)

			witness := w.Start("guarded")
			witness.WaitReady()
			leasetest.EventuallyIn(t, 2*time.Minute, "the limit has passed", func() bool {
				again()
				return witness.Metric(noConsumerMetric) >= 8
			})

			assert.Equal(t, 1, strings.Count(out.String(), "start"))
			assert.NotContains(t, s.Logs(), "restarting the worker")
		})
	}
}

func TestWorkerThatHasStoppedConsumingIsNotListedAsReady(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	publisher, k := w.Start("plain"), harness.StartJobConsumer(w, "plain")
	k.Receive("order-7", "", "hangs")

	k.CloseChannel()
	waitWithoutConsumer(k.Sidecar, 20)
	waitWithoutConsumer(publisher, 20)

	listed := harness.WaitForCommandOutput(publisher, "sidecars", " no consumer, a stale attempt may still be running ", "FENCERIDER_NO_CONSUMER_TIMEOUT")
	assert.Contains(t, listed, " 0 0 ready ", "a worker that only publishes")
	assert.Contains(t, harness.WaitForPageText(t, k.Sidecar, `class="state warn">no consumer`), "FENCERIDER_NO_CONSUMER_TIMEOUT")
	harness.WaitForPageText(t, publisher, "ready; across all sidecars: 1 other worker without a consumer")
	assert.Equal(t, http.StatusOK, k.Probe("/readyz"))

	harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 1)
	leasetest.Eventually(t, "a new consumer makes it ready", func() bool {
		return !strings.Contains(harness.WaitForCommandOutput(publisher, "sidecars"), "no consumer")
	})
}
