package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// watchedJob is a job at the worker, whose worker reads the event socket.
type watchedJob struct {
	*harness.Sidecar
	broker, store *leasetest.Link
	channel       *amqp091.Channel
	delivery      amqp091.Delivery
	leaseID       string
	events        <-chan map[string]any
}

// startWatchedJob hands out a job of the target x. rule has further fields for the queue's rule.
func startWatchedJob(t *testing.T, rule string, settings ...string) *watchedJob {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	text, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	harness.MustWrite(t, w.Policy, strings.Replace(string(text), "on_delivery", "on_delivery"+rule, 1))
	broker, brokerURL := harness.Link(t, w.AMQP)
	store, storeURL := harness.Link(t, w.Valkey)
	w.Settings = append(w.Settings, "FENCERIDER_TTL_DEFAULT=30s")
	j := &watchedJob{broker: broker, store: store}
	j.Sidecar = w.Start("guarded", append(settings, "FENCERIDER_AMQP_URL="+brokerURL, "FENCERIDER_VALKEY_URL="+storeURL)...)
	j.WaitReady()
	j.events = j.Events()
	publishJobs(w, w.Queue, "x")
	channel, jobs := startConsumer(j.Sidecar, w.Queue, 2)
	j.channel, j.delivery = channel, awaitJob(w, jobs)
	j.leaseID = j.delivery.Headers["x-fencerider-job-lease"].(string)
	return j
}

// snapshot returns the first line of a new reader.
func snapshot(s *harness.Sidecar) map[string]any {
	s.World.T.Helper()
	return harness.WaitForEvent(s.World.T, s.Events(), "snapshot")
}

func TestEachStaleAttemptIsReported(t *testing.T) {
	t.Parallel()
	x := harness.Identity(t, "x")
	for name, c := range map[string]struct {
		rule     string
		settings []string
		lose     func(j *watchedJob)
		reason   string
		exits    bool
	}{
		"revocation":     {reason: "revoked", lose: func(j *watchedJob) { j.World.InvalidateLease(x, leaseclient.StateRevoked) }},
		"forced release": {reason: "force_released", lose: func(j *watchedJob) { j.World.InvalidateLease(x, leaseclient.StateReleased) }},
		"release by a caller": {reason: "released", lose: func(j *watchedJob) {
			j.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, j.leaseID))
		}},
		"time limit": {reason: "max_lifetime", settings: []string{"FENCERIDER_JOB_TIMEOUT=4s"}, lose: func(*watchedJob) {}},
		"yield_after": {reason: "max_lifetime", rule: ", per_target: one, yield_after: 1s", lose: func(j *watchedJob) {
			publishJobs(j.World, j.World.Queue, "x")
		}},
		"outage of Valkey": {reason: "backend_unavailable", settings: []string{"FENCERIDER_TTL_DEFAULT=4s"}, lose: func(j *watchedJob) {
			j.store.SetDown(true)
		}},
		"the worker closes the channel": {reason: "released", lose: func(j *watchedJob) { _ = j.channel.Close() }},
		"RabbitMQ closes the channel": {reason: "released", lose: func(j *watchedJob) {
			_, _ = j.channel.QueueDeclarePassive(j.World.Queue+"-missing", false, false, false, false, nil)
		}},
		"broken connection":   {reason: "released", lose: func(j *watchedJob) { j.broker.Cut() }},
		"stop of the sidecar": {reason: "released", exits: true, lose: func(j *watchedJob) { j.Signal(syscall.SIGTERM) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			j := startWatchedJob(t, c.rule, c.settings...)

			c.lose(j)

			lost := harness.WaitForEvent(t, j.events, "lease_lost")
			assert.Equal(t, c.reason, lost["reason"])
			assert.Contains(t, fmt.Sprint(lost["lease"]), j.leaseID)
			if c.reason == "released" {
				assert.Equal(t, true, harness.WaitForEvent(t, j.events, "lease_released")["job_lost"])
			}
			if c.exits {
				j.Sidecar = restartSidecar(j.Sidecar)
				j.WaitReady()
			}
			late := snapshot(j.Sidecar)
			assert.Contains(t, late["lost_jobs"], j.leaseID)
			assert.NotContains(t, fmt.Sprint(late["leases"]), j.leaseID)
		})
	}
}

func TestAcknowledgedJobIsNotReportedAsLost(t *testing.T) {
	t.Parallel()
	j := startWatchedJob(t, "")
	assert.Contains(t, fmt.Sprint(snapshot(j.Sidecar)["leases"]), j.leaseID)

	require.NoError(t, j.delivery.Ack(false))
	require.NoError(t, j.channel.Close())

	assert.NotContains(t, harness.WaitForEvent(t, j.events, "lease_released"), "job_lost")
	assert.NotContains(t, snapshot(j.Sidecar), "lost_jobs")
}

func TestRecoveredJobIsNotReportedAsLost(t *testing.T) {
	t.Parallel()
	j := startWatchedJob(t, "")

	require.NoError(t, j.channel.Recover(true)) //nolint:staticcheck // workers still send it

	assert.NotContains(t, harness.WaitForEvent(t, j.events, "lease_released"), "job_lost")
	assert.NotContains(t, snapshot(j.Sidecar), "lost_jobs")
}

func TestSnapshotAfterCrashSeparatesStaleAttemptsFromResumedLeases(t *testing.T) {
	t.Parallel()
	j := startWatchedJob(t, "")
	own := j.MustAcquire(`{"target_id":"y"}`)
	j.WaitForSavedLease(own)

	j.SignalAndWait(syscall.SIGKILL)
	j.store.SetDown(true)
	s := restartSidecar(j.Sidecar)
	leasetest.Eventually(t, "the sidecar runs", func() bool { return s.Probe("/livez") == http.StatusOK })

	events := s.Events()
	first := harness.WaitForEvent(t, events, "snapshot")
	assert.Equal(t, []any{j.leaseID}, first["lost_jobs"])
	assert.Equal(t, []any{own}, first["resuming"])
	j.store.SetDown(false)
	harness.WaitForEvent(t, events, "lease_acquired")
	assert.NotContains(t, snapshot(s), "resuming")
}
