package operations

import (
	"fmt"
	"net/http"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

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
		lose     func(j *harness.WatchedJob)
		reason   string
		exits    bool
	}{
		"revocation":     {reason: "revoked", lose: func(j *harness.WatchedJob) { j.World.InvalidateLease(x, leaseclient.StateRevoked) }},
		"forced release": {reason: "force_released", lose: func(j *harness.WatchedJob) { j.World.InvalidateLease(x, leaseclient.StateReleased) }},
		"release by a caller": {reason: "released", lose: func(j *harness.WatchedJob) {
			j.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, j.LeaseID))
		}},
		"time limit": {reason: "max_lifetime", settings: []string{"FENCERIDER_JOB_TIMEOUT=4s"}, lose: func(*harness.WatchedJob) {}},
		"yield_after": {reason: "max_lifetime", rule: ", per_target: one, yield_after: 1s", lose: func(j *harness.WatchedJob) {
			harness.PublishJobs(j.World, j.World.Queue, "x")
		}},
		"outage of Valkey": {reason: "backend_unavailable", settings: []string{"FENCERIDER_TTL_DEFAULT=4s"}, lose: func(j *harness.WatchedJob) {
			j.StoreLink.SetDown(true)
		}},
		"the worker closes the channel": {reason: "released", lose: func(j *harness.WatchedJob) { _ = j.Channel.Close() }},
		"RabbitMQ closes the channel": {reason: "released", lose: func(j *harness.WatchedJob) {
			_, _ = j.Channel.QueueDeclarePassive(j.World.Queue+"-missing", false, false, false, false, nil)
		}},
		"broken connection":   {reason: "released", lose: func(j *harness.WatchedJob) { j.BrokerLink.Cut() }},
		"stop of the sidecar": {reason: "released", exits: true, lose: func(j *harness.WatchedJob) { j.Signal(syscall.SIGTERM) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			j := harness.StartWatchedJob(t, c.rule, c.settings...)

			c.lose(j)

			lost := harness.WaitForEvent(t, j.EventStream, "lease_lost")
			assert.Equal(t, c.reason, lost["reason"])
			assert.Contains(t, fmt.Sprint(lost["lease"]), j.LeaseID)
			if c.reason == "released" {
				assert.Equal(t, true, harness.WaitForEvent(t, j.EventStream, "lease_released")["job_lost"])
			}
			if c.exits {
				j.Sidecar = harness.RestartSidecar(j.Sidecar)
				j.WaitReady()
			}
			late := snapshot(j.Sidecar)
			assert.Contains(t, late["lost_jobs"], j.LeaseID)
			assert.NotContains(t, fmt.Sprint(late["leases"]), j.LeaseID)
		})
	}
}

func TestAcknowledgedJobIsNotReportedAsLost(t *testing.T) {
	t.Parallel()
	j := harness.StartWatchedJob(t, "")
	assert.Contains(t, fmt.Sprint(snapshot(j.Sidecar)["leases"]), j.LeaseID)

	require.NoError(t, j.Delivery.Ack(false))
	require.NoError(t, j.Channel.Close())

	assert.NotContains(t, harness.WaitForEvent(t, j.EventStream, "lease_released"), "job_lost")
	assert.NotContains(t, snapshot(j.Sidecar), "lost_jobs")
}

func TestRecoveredJobIsNotReportedAsLost(t *testing.T) {
	t.Parallel()
	j := harness.StartWatchedJob(t, "")

	require.NoError(t, j.Channel.Recover(true)) //nolint:staticcheck // workers still send it

	assert.NotContains(t, harness.WaitForEvent(t, j.EventStream, "lease_released"), "job_lost")
	assert.NotContains(t, snapshot(j.Sidecar), "lost_jobs")
}

func TestSnapshotAfterCrashSeparatesStaleAttemptsFromResumedLeases(t *testing.T) {
	t.Parallel()
	j := harness.StartWatchedJob(t, "")
	own := j.MustAcquire(`{"target_id":"y"}`)
	j.WaitForSavedLease(own)

	j.SignalAndWait(syscall.SIGKILL)
	j.StoreLink.SetDown(true)
	s := harness.RestartSidecar(j.Sidecar)
	leasetest.Eventually(t, "the sidecar runs", func() bool { return s.Probe("/livez") == http.StatusOK })

	events := s.Events()
	first := harness.WaitForEvent(t, events, "snapshot")
	assert.Equal(t, []any{j.LeaseID}, first["lost_jobs"])
	assert.Equal(t, []any{own}, first["resuming"])
	j.StoreLink.SetDown(false)
	harness.WaitForEvent(t, events, "lease_acquired")
	assert.NotContains(t, snapshot(s), "resuming")
}
