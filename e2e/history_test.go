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

// recovered runs `fencerider recover` and returns its report.
func recovered(w *harness.World, args ...string) map[string]any {
	w.T.Helper()
	out, err := w.Command(nil, append([]string{"recover", "--reason", "a test", "--json", "--shards", "2"}, args...)...).Output()
	if err != nil {
		w.T.Fatalf("recover: %v\n%s", err, harness.Stderr(err))
	}
	var r map[string]any
	require.NoError(w.T, json.Unmarshal(out, &r), "%s", out)
	return r
}

// highest returns the highest fencing token in the database and the queue. It changes neither.
func highest(w *harness.World) uint64 {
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
	for _, d := range w.Received() {
		out = max(out, uint64(harness.Token(d)))
	}
	return out
}

// writesAgain repeats a write until it succeeds.
func writesAgain(s *harness.Sidecar, id string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "it writes again", func() bool { a, err := s.Put(id, `{}`); return err == nil && a.Code == http.StatusCreated })
}

// rising checks that the later document has a higher fencing token than the earlier one.
func rising(w *harness.World, earlier, later string) {
	w.T.Helper()
	if before, after := w.Stamp(earlier), w.Stamp(later); after <= before {
		w.T.Errorf("token %d after %d", after, before)
	}
}

// closed waits until the sidecar logs that the namespace is closed, and checks that a write is refused.
func closed(s *harness.Sidecar, id string) {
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
		s := w.Holding("guarded", "target")
		s.Wrote(fmt.Sprint("doc-", round), `{}`)
		s.Worker().Confirmed(fmt.Sprint("m", round))
		s.Stop()
	}
	a := w.Holding("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	a.Wrote("last", `{}`)

	own.Restart()
	closed(a, "refused")
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	closed(b, "refused")
	if w.Direct(http.MethodGet, "/refused", "", http.StatusNotFound); w.Counter(harness.Target(t, "target")) != 0 {
		t.Error("a counter was made anew")
	}
	before := highest(w)
	if before != 4 {
		t.Fatalf("the highest token is %d", before)
	}

	report := recovered(w)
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
	s.Worker().Confirmed("after")

	if got := w.Stamp("after"); got <= before {
		t.Errorf("token %d after %d", got, before)
	}
	for _, d := range w.Received() {
		if uint64(harness.Token(d)) <= before {
			t.Errorf("message of token %d after %d", harness.Token(d), before)
		}
	}
}

func TestFlushedStoreIsClosedExplainedAndRecovered(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Holding("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=21s")
	s.Wrote("one", `{}`)

	own.Do("FLUSHALL")
	closed(s, "two")

	dry := recovered(w, "--dry-run")
	if dry["dry_run"] != true || dry["forgotten"] != 1.0 || w.Counter(harness.Target(t, "target")) != 0 {
		t.Errorf("dry run: %v", dry)
	}

	// The pauses between renewals grow, so the recovery ends well before the next one, and before the lease does.
	leasetest.Eventually(t, "renewals have failed", func() bool { return strings.Count(s.Logs(), "a renewal failed") >= 6 })
	recovered(w)
	// The recovery has ended the lease, so the sidecar is ready only with a new one.
	s.Ready()
	s.Wrote("two", `{}`)
	rising(w, "one", "two")
}

func TestCounterThatWasDeletedByHandClosesTheNamespace(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Holding("guarded", "target")
	s.Wrote("one", `{}`)
	s.Stop()

	// The commit log and the history would also show that the counter is missing. They are deleted
	// with the counter, so that only the registry knows it.
	for _, part := range []string{"fence", "done", "doneq", "hist"} {
		own.Do(append([]string{"DEL"}, w.KeysOf(part, harness.Target(t, "target"))...)...)
	}

	other := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	leasetest.Eventually(t, "somebody is told why", func() bool {
		return strings.Contains(other.Logs(), "the registry knows fencing token 1") && strings.Contains(other.Logs(), `"alert":"forgotten"`)
	})
	closed(other, "two")

	// Other targets are closed, too, since the store may have lost more.
	third := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=another")
	closed(third, "three")

	dry := recovered(w, "--dry-run")
	why, _ := dry["closed"].(string)
	assert.Contains(t, why, "fencing token 1", "%v", dry)
	assert.Equal(t, 1.0, dry["raised"], "%v", dry)

	recovered(w)
	other.Ready()
	other.Wrote("two", `{}`)
	rising(w, "one", "two")
}

func TestActiveRecordThatWasEditedByHandIsRefusedAndRecovered(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	// The edited lease cannot be renewed, and must last until the recovery finds it.
	s := w.Holding("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=15s")
	s.Wrote("one", `{}`)

	for _, key := range w.KeysOf("lease", harness.Target(t, "target")) {
		if n, err := w.Admin.Do(t.Context(), w.Admin.B().Exists().Key(key).Build()).AsInt64(); err == nil && n == 1 {
			own.Do("HSET", key, "fencing_token", "7")
		}
	}
	if a, err := s.Put("two", `{}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
	}

	report := recovered(w)
	assert.Equal(t, 1.0, report["damaged"], "%v", report)
	assert.Equal(t, 1.0, report["removed"], "%v", report)
	s.Ready()
	writesAgain(s, "two")
	rising(w, "one", "two")
}

// TestSnapshotOfYesterdayOverANewerWorld restores old data of a lease store of format 2. No write is accepted
// until a recovery, and no fencing token is given out twice.
func TestSnapshotOfYesterdayOverANewerWorld(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.WorldOfFormat(2)
	s := w.Holding("guarded", "target")
	s.Wrote("one", `{}`)
	s.Stop()
	yesterday := own.Yesterday()

	for round := range 3 {
		s := w.Holding("guarded", "target")
		s.Wrote(fmt.Sprint("newer-", round), `{}`)
		s.Stop()
	}
	before := highest(w)

	own.BackTo(yesterday)
	// The old data has an outdated counter of the first target, and nothing of the second one.
	a := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	closed(a, "stale")
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)

	report := recovered(w)
	assert.Equal(t, 1.0, report["raised"], "%v", report)
	assert.Equal(t, 0.0, report["forgotten"], "%v", report)
	assert.Equal(t, 1.0, report["epoch"], "%v", report)

	a.Ready()
	a.Wrote("after", `{}`)
	if got := w.Stamp("after"); got <= before {
		t.Errorf("token %d after %d", got, before)
	}
}

// TestRestoredStoreIsFoundOutWhereNobodyAcquires restores old data of format 2 while nobody uses the affected
// target. The first sidecar that notices the restart compares every lock with the registry.
func TestRestoredStoreIsFoundOutWhereNobodyAcquires(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.WorldOfFormat(2)
	s := w.Holding("guarded", "elsewhere")
	s.Wrote("one", `{}`)
	s.Stop()
	yesterday := own.Yesterday()

	s = w.Holding("guarded", "elsewhere")
	s.Wrote("two", `{}`)
	s.Stop()

	own.BackTo(yesterday)
	// This sidecar has a new target, which the old data does not affect.
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=fresh")
	leasetest.Eventually(t, "the proof fails", func() bool { return strings.Contains(b.Logs(), "the proof of counters was not finished") })
	closed(b, "refused")
}

// remaining returns the time that the sidecar's lease has left, as the sidecar knows it. A renewal whose
// answer was lost does not count, though the lease store has made it.
func remaining(s *harness.Sidecar, t *testing.T) time.Duration {
	t.Helper()
	var status struct {
		Leases []struct {
			RemainingMS int64 `json:"remaining_ms"`
		} `json:"leases"`
	}
	require.NoError(t, json.Unmarshal([]byte(s.Shows(t)), &status))
	if len(status.Leases) == 0 {
		return 0
	}
	return time.Duration(status.Leases[0].RemainingMS) * time.Millisecond
}

// TestRestartsCostNoLease restarts a durable lease store a hundred times. No lease is lost, and
// accepted writes keep their order.
func TestRestartsCostNoLease(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Holding("guarded", "target", "FENCERIDER_LEASE_TTL=10s", "FENCERIDER_TTL_MAX=10m")
	events := s.Events()
	harness.Until(t, events, "snapshot")

	for range 100 {
		own.Restart()
		// A restart takes less than half the TTL. If less than that is left, wait for the next renewal.
		leasetest.Eventually(t, "more than half of the lease is left", func() bool { return remaining(s, t) > 5*time.Second })
	}

	// The first write can fail, on a connection that broke with the store.
	writesAgain(s, "after")
	s.Worker().Confirmed("m")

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
	if got := w.Stamp("after"); got != 1 {
		t.Errorf("token %d: the lease was lost on the way", got)
	}
	if !strings.Contains(s.Logs(), "every registered counter is proved") {
		t.Error("nothing was proved after the restarts")
	}
}

// TestRegistryOutOfReach cuts off the registry. A lease cannot begin to write then, but leases that
// have written before can go on.
func TestRegistryOutOfReach(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	cut, via := harness.Link(t, w.Couch)
	s := w.Holding("guarded", "running", "FENCERIDER_REGISTRY_URL="+via)
	fresh := w.Holding("guarded", "fresh", "FENCERIDER_REGISTRY_URL="+via)
	s.Wrote("one", `{}`)

	cut.Down(true)
	s.Wrote("two", `{}`)
	a, err := fresh.Put("three", `{}`)
	if assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
		assert.Equal(t, "lease_backend_unavailable", a.Header.Get("Fencerider-Code"), "%+v", a)
	}
	w.Direct(http.MethodGet, "/three", "", http.StatusNotFound)

	cut.Down(false)
	leasetest.Eventually(t, "it goes on by itself", func() bool { a, err := fresh.Put("three", `{}`); return err == nil && a.Code == http.StatusCreated })
}

// TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt restores the lease store to a time before a
// revocation. The registry has recorded the revocation before it was confirmed, so the lease stays
// revoked.
func TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Holding("guarded", "target", "FENCERIDER_LEASE_TTL=5m")
	s.Wrote("one", `{}`)
	before := own.Yesterday()

	w.Take(harness.Target(t, "target"), leaseclient.StateRevoked)
	own.BackTo(before)

	// The lease is active again in the restored store, and its former holder tries to write.
	leasetest.Eventually(t, "the namespace is closed", func() bool {
		if a, err := s.Put("two", `{}`); err == nil && a.Code < 400 {
			t.Fatalf("a revoked lease has written: %+v", a)
		}
		// If the sidecar has reserved tokens since the backup, the lost reservation shows the loss before the lock does.
		return strings.Contains(s.Logs(), "the registry refuses everything up to fencing token 1") ||
			strings.Contains(s.Logs(), "has come back in a state from before its last reservation")
	})
	w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)
}
