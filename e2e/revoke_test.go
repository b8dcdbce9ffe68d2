package e2e

import (
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWorkerIsNotifiedOfInvalidationWithoutARenewal(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	for to, reason := range map[leaseclient.State]string{leaseclient.StateRevoked: "revoked", leaseclient.StateReleased: "force_released"} {
		t.Run(reason, func(t *testing.T) {
			// The next renewal is twenty minutes away. Only the lease store's notice can tell the
			// sidecar earlier.
			s := w.StartWithLease("guarded", "taken-"+reason, "FENCERIDER_LEASE_TTL=1h", "FENCERIDER_LEASE_MAX_LIFETIME=2h", "FENCERIDER_TTL_MAX=2h")
			events := s.Events()
			harness.WaitForEvent(t, events, "snapshot")

			l := w.InvalidateLease(harness.Identity(t, "taken-"+reason), to)
			e := harness.WaitForEvent(t, events, "lease_lost")
			assert.Equal(t, reason, e["reason"], "%v", e)
			assert.Equal(t, l.LeaseID, harness.LeaseIDOfEvent(e), "%v", e)
		})
	}
}

// TestRenewalCompensatesForABrokenSubscription cuts a sidecar off from the lease store while its lease
// is revoked. The notice is lost, and the next renewal must show the loss.
func TestRenewalCompensatesForABrokenSubscription(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	cut, via := harness.Link(t, w.Valkey)
	s := w.StartWithLease("guarded", "cut-off", "FENCERIDER_VALKEY_URL="+via, "FENCERIDER_LEASE_TTL=60s")
	events := s.Events()
	harness.WaitForEvent(t, events, "snapshot")
	cut.SetDown(true)
	l := w.InvalidateLease(harness.Identity(t, "cut-off"), leaseclient.StateRevoked)
	cut.SetDown(false)
	e := harness.WaitForEvent(t, events, "lease_lost")
	assert.Equal(t, l.LeaseID, harness.LeaseIDOfEvent(e), "%v", e)
}

func TestRefusedCommitsAreAudited(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "audit.jsonl")
	s := w.StartWithLease("guarded", "refused", "FENCERIDER_AUDIT_FILE="+file)
	k := s.Worker()
	k.MustPublish("good")
	a, err := s.Put("good", `{"x":1}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, a.Code, "%+v", a)

	l := w.InvalidateLease(harness.Identity(t, "refused"), leaseclient.StateRevoked)
	refused, err := s.Put("stale", `{"x":1}`)
	require.NoError(t, err)
	require.NotEqual(t, http.StatusCreated, refused.Code, "%+v", refused)
	if !k.PublishFails("stale") {
		t.Fatal("a stale publish was confirmed")
	}
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)

	leasetest.Eventually(t, "both refusals are in the file", func() bool { return len(harness.AuditRecords(t, file, "target_lease_commit_rejected")) >= 2 })
	adapters := map[any]bool{}
	for _, e := range harness.AuditRecords(t, file, "target_lease_commit_rejected") {
		adapters[e["adapter"]] = true
		assert.Equal(t, "lease_lost", e["code"], "%v", e)
		assert.Equal(t, "stale", e["class"], "%v", e)
		assert.Equal(t, l.LeaseID, e["lease_id"], "%v", e)
		assert.Equal(t, "refused", e["target_id"], "%v", e)
		assert.NotEmpty(t, e["correlation_id"], "%v", e)
		assert.NotNil(t, e["job_id"], "%v", e)
		// The worker's answer and the audit event have the same correlation id.
		if e["adapter"] == "couch" && e["correlation_id"] != refused.JSON()["correlation_id"] {
			t.Errorf("the worker got %v, the event has %v", refused.JSON()["correlation_id"], e["correlation_id"])
		}
	}
	if !adapters["couch"] || !adapters["rabbit"] {
		t.Errorf("events of %v", adapters)
	}
}

// TestWorkerStopReportIsShownAndRecorded covers the line {"ack":...} of a worker. It
// appears in the status and the audit, and nothing waits for it.
func TestWorkerStopReportIsShownAndRecorded(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "audit")
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=60s", "FENCERIDER_AUDIT_FILE="+file)
	c, err := net.Dial("unix", filepath.Join(s.Dir, "s", "events.sock"))
	require.NoError(t, err)
	defer c.Close()

	l := w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	for _, line := range []string{"garbage", `{"ack":"` + l.LeaseID + `"}`} {
		_, err := c.Write([]byte(line + "\n"))
		require.NoError(t, err)
	}

	leasetest.Eventually(t, "it is recorded", func() bool {
		es := harness.AuditRecords(t, file, "target_lease_acknowledge")
		return len(es) == 1 && es[0]["lease_id"] == l.LeaseID && es[0]["code"] == "loss_acknowledged" && es[0]["target_id"] == "target"
	})
	out, err := exec.Command("curl", "-s", "--unix-socket", filepath.Join(s.Dir, "s", "control.sock"), "http://x/v1/status").Output()
	if assert.NoError(t, err, "%s", out) {
		assert.Contains(t, string(out), `"acknowledged":[{"lease_id":"`+l.LeaseID)
	}
}
