package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// highestToken returns the highest fencing token in the database and the queue. It changes neither.
func highestToken(w *harness.World) uint64 {
	w.T.Helper()
	var out uint64
	var page struct {
		Rows []struct {
			Doc struct {
				Fence json.RawMessage `json:"fence"`
			} `json:"doc"`
		} `json:"rows"`
	}
	a := w.Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK)
	require.NoError(w.T, json.Unmarshal([]byte(a.Body), &page))
	for _, r := range page.Rows {
		if s, err := fence.ParseDocument(r.Doc.Fence); err == nil {
			out = max(out, s.Token)
		}
	}
	for _, d := range w.DrainQueue() {
		out = max(out, uint64(harness.Token(d)))
	}
	return out
}

// requireNamespaceClosed waits until the sidecar logs that the namespace is closed, and checks that a write is refused.
func requireNamespaceClosed(s *harness.Sidecar, id string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the sidecar answers", func() bool {
		a, err := s.Put(id, `{}`)
		if err == nil && a.Code < 400 {
			s.World.T.Errorf("a write was accepted: %+v", a)
		}
		return err == nil
	})
	leasetest.Eventually(s.World.T, "the sidecar is not ready", func() bool { ok, _ := s.Readiness(); return !ok })
}

func TestStoreThatForgotEverythingGrantsNothingUntilItIsRecovered(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t, "--appendonly", "no")
	w := own.World("FENCERIDER_ALLOW_VOLATILE_STORE=true")

	for round := range 3 {
		s := w.StartWithLease("guarded", "target")
		s.MustPut(fmt.Sprint("doc-", round), `{}`)
		s.Worker().MustPublish(fmt.Sprint("m", round))
		s.Stop()
	}
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	a.MustPut("last", `{}`)

	own.Restart()
	requireNamespaceClosed(a, "refused")
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	requireNamespaceClosed(b, "refused")
	if w.Direct(http.MethodGet, "/refused", "", http.StatusNotFound); w.LastToken(harness.Identity(t, "target")) != 0 {
		t.Error("a counter was made anew")
	}
	before := highestToken(w)
	if before != 4 {
		t.Fatalf("the highest token is %d", before)
	}

	report := harness.RunRecover(w)
	assert.Equal(t, 1.0, report["forgotten"], "%v", report)
	assert.Equal(t, 1.0, report["epoch"], "%v", report)

	// Both sidecars recover without a restart.
	var s *harness.Sidecar
	leasetest.Eventually(t, "one of them holds the lease", func() bool {
		for _, s = range []*harness.Sidecar{a, b} {
			if r, err := s.Put("after", `{}`); err == nil && r.Code == http.StatusCreated {
				return true
			}
		}
		return false
	})
	s.Worker().MustPublish("after")

	if got := w.DocumentToken("after"); got <= before {
		t.Errorf("token %d after %d", got, before)
	}
	for _, d := range w.DrainQueue() {
		if uint64(harness.Token(d)) <= before {
			t.Errorf("message of token %d after %d", harness.Token(d), before)
		}
	}
}

func TestFlushedStoreIsClosedExplainedAndRecovered(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=21s")
	s.MustPut("one", `{}`)

	own.Do("FLUSHALL")
	requireNamespaceClosed(s, "two")

	dry := harness.RunRecover(w, "--dry-run")
	if dry["dry_run"] != true || dry["forgotten"] != 1.0 || w.LastToken(harness.Identity(t, "target")) != 0 {
		t.Errorf("dry run: %v", dry)
	}

	// The pauses between renewals grow, so the recovery ends well before the next one, and before the lease does.
	leasetest.Eventually(t, "renewals have failed", func() bool { return strings.Count(s.Logs(), "lease renewal failed") >= 6 })
	harness.RunRecover(w)
	// The recovery has ended the lease, so the sidecar is ready only with a new one.
	s.WaitReady()
	s.MustPut("two", `{}`)
	harness.AssertTokenIncreased(w, "one", "two")
}

func TestCounterThatWasDeletedByHandClosesTheNamespace(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "target")
	s.MustPut("one", `{}`)
	s.Stop()

	// The commit log and the history would also show that the counter is missing. They are deleted
	// with the counter, so that only the registry knows it.
	for _, part := range []string{"fence", "done", "doneq", "hist"} {
		own.Do(append([]string{"DEL"}, w.ValkeyKeys(part, harness.Identity(t, "target"))...)...)
	}

	other := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	leasetest.Eventually(t, "somebody is told why", func() bool {
		return strings.Contains(other.Logs(), "the registry knows fencing token 1") && strings.Contains(other.Logs(), `"alert":"forgotten"`)
	})
	requireNamespaceClosed(other, "two")

	// Other targets are closed, too, since the store may have lost more.
	third := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=another")
	requireNamespaceClosed(third, "three")

	dry := harness.RunRecover(w, "--dry-run")
	why, _ := dry["closed"].(string)
	assert.Contains(t, why, "fencing token 1", "%v", dry)
	assert.Equal(t, 1.0, dry["raised"], "%v", dry)

	harness.RunRecover(w)
	other.WaitReady()
	other.MustPut("two", `{}`)
	harness.AssertTokenIncreased(w, "one", "two")
}

func TestActiveRecordThatWasEditedByHandIsRefusedAndRecovered(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	// The edited lease cannot be renewed, and must last until the recovery finds it.
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=15s")
	s.MustPut("one", `{}`)

	for _, key := range w.ValkeyKeys("lease", harness.Identity(t, "target")) {
		if n, err := w.Admin.Do(t.Context(), w.Admin.B().Exists().Key(key).Build()).AsInt64(); err == nil && n == 1 {
			own.Do("HSET", key, "fencing_token", "7")
		}
	}
	if a, err := s.Put("two", `{}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
	}

	report := harness.RunRecover(w)
	assert.Equal(t, 1.0, report["damaged"], "%v", report)
	assert.Equal(t, 1.0, report["removed"], "%v", report)
	s.WaitReady()
	harness.WaitUntilWritable(s, "two")
	harness.AssertTokenIncreased(w, "one", "two")
}

// TestOldSnapshotRestoredOverNewerData restores old data of a lease store of format 2. No write is accepted
// until a recovery, and no fencing token is given out twice.
func TestOldSnapshotRestoredOverNewerData(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.WorldWithFormat(2)
	s := w.StartWithLease("guarded", "target")
	s.MustPut("one", `{}`)
	s.Stop()
	yesterday := own.BackupAndRestart()

	for round := range 3 {
		s := w.StartWithLease("guarded", "target")
		s.MustPut(fmt.Sprint("newer-", round), `{}`)
		s.Stop()
	}
	before := highestToken(w)

	own.Restore(yesterday)
	// The old data has an outdated counter of the first target, and nothing of the second one.
	a := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	requireNamespaceClosed(a, "stale")
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)

	report := harness.RunRecover(w)
	assert.Equal(t, 1.0, report["raised"], "%v", report)
	assert.Equal(t, 0.0, report["forgotten"], "%v", report)
	assert.Equal(t, 1.0, report["epoch"], "%v", report)

	a.WaitReady()
	a.MustPut("after", `{}`)
	if got := w.DocumentToken("after"); got <= before {
		t.Errorf("token %d after %d", got, before)
	}
}

// TestRestoredStoreIsDetectedWithoutAnAcquisition restores old data of format 2 while nobody uses the affected
// target. The first sidecar that notices the restart compares every lock with the registry.
func TestRestoredStoreIsDetectedWithoutAnAcquisition(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.WorldWithFormat(2)
	s := w.StartWithLease("guarded", "elsewhere")
	s.MustPut("one", `{}`)
	s.Stop()
	yesterday := own.BackupAndRestart()

	s = w.StartWithLease("guarded", "elsewhere")
	s.MustPut("two", `{}`)
	s.Stop()

	own.Restore(yesterday)
	// This sidecar has a new target, which the old data does not affect.
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=fresh")
	leasetest.Eventually(t, "the proof fails", func() bool { return strings.Contains(b.Logs(), "could not finish verifying fencing tokens") })
	requireNamespaceClosed(b, "refused")
}

// remainingTTL returns the time that the sidecar's lease has left, as the sidecar knows it. A renewal whose
// answer was lost does not count, though the lease store has made it.
func remainingTTL(s *harness.Sidecar, t *testing.T) time.Duration {
	t.Helper()
	var status struct {
		Leases []struct {
			RemainingMS int64 `json:"remaining_ms"`
		} `json:"leases"`
	}
	require.NoError(t, json.Unmarshal([]byte(s.StatusJSON(t)), &status))
	if len(status.Leases) == 0 {
		return 0
	}
	return time.Duration(status.Leases[0].RemainingMS) * time.Millisecond
}

// TestLeasesSurviveStoreRestarts restarts a durable lease store a hundred times. No lease is lost, and
// accepted writes keep their order.
func TestLeasesSurviveStoreRestarts(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=10s", "FENCERIDER_TTL_MAX=10m")
	events := s.Events()
	harness.WaitForEvent(t, events, "snapshot")

	for range 100 {
		own.Restart()
		// A restart takes less than half the TTL. If less than that is left, wait for the next renewal.
		leasetest.Eventually(t, "more than half of the lease is left", func() bool { return remainingTTL(s, t) > 5*time.Second })
	}

	// The first write can fail, on a connection that broke with the store.
	harness.WaitUntilWritable(s, "after")
	s.Worker().MustPublish("m")

	for quiet := false; !quiet; {
		select {
		case e, ok := <-events:
			// The lease in the snapshot may also come as an event of its own.
			if !ok || e["event"] != "heartbeat" && e["event"] != "lease_acquired" {
				t.Fatalf("the worker heard %v", e)
			}
		default:
			quiet = true
		}
	}
	if got := w.DocumentToken("after"); got != 1 {
		t.Errorf("token %d: the lease was lost on the way", got)
	}
	if !strings.Contains(s.Logs(), "all fencing token counters have been verified") {
		t.Error("nothing was proved after the restarts")
	}
}

// TestUnreachableRegistry cuts off the registry. A lease cannot begin to write then, but leases that
// have written before can go on.
func TestUnreachableRegistry(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	cut, via := harness.Link(t, w.Couch)
	s := w.StartWithLease("guarded", "running", "FENCERIDER_REGISTRY_URL="+via)
	fresh := w.StartWithLease("guarded", "fresh", "FENCERIDER_REGISTRY_URL="+via)
	s.MustPut("one", `{}`)

	cut.SetDown(true)
	s.MustPut("two", `{}`)
	a, err := fresh.Put("three", `{}`)
	if assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
		assert.Equal(t, "lease_backend_unavailable", a.Header.Get("Fencerider-Code"), "%+v", a)
	}
	w.Direct(http.MethodGet, "/three", "", http.StatusNotFound)

	cut.SetDown(false)
	leasetest.Eventually(t, "it goes on by itself", func() bool { a, err := fresh.Put("three", `{}`); return err == nil && a.Code == http.StatusCreated })
}

// TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt restores the lease store to a time before a
// revocation. The registry has recorded the revocation before it was confirmed, so the lease stays
// revoked.
func TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=5m")
	s.MustPut("one", `{}`)
	before := own.BackupAndRestart()

	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	own.Restore(before)

	// The lease is active again in the restored store, and its former holder tries to write.
	leasetest.Eventually(t, "the namespace is closed", func() bool {
		if a, err := s.Put("two", `{}`); err == nil && a.Code < 400 {
			t.Fatalf("a revoked lease has written: %+v", a)
		}
		// If the sidecar has reserved tokens since the backup, the lost reservation shows the loss before the lock does.
		return strings.Contains(s.Logs(), "the registry has invalidated all fencing tokens up to 1") ||
			strings.Contains(s.Logs(), "was rolled back to a state from before its last token reservation")
	})
	w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)
}
