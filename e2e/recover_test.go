package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// deleteRegistryEntries deletes the world's entries from the registry.
func deleteRegistryEntries(w *harness.World) {
	w.T.Helper()
	base := *w.Couch
	base.User = nil
	dir := base.JoinPath(registry.DefaultDatabase).String()
	send := func(method, path, body string) harness.Response {
		r, err := http.NewRequest(method, dir+path, strings.NewReader(body))
		require.NoError(w.T, err)
		w.SetCredentials(r)
		r.Header.Set("Content-Type", "application/json")
		a, err := w.Send(r)
		require.NoError(w.T, err)
		require.Less(w.T, a.Code, 300, "%+v", a)
		return a
	}
	var page struct {
		Rows []struct {
			ID    string
			Value struct{ Rev string }
		}
	}
	q := url.Values{"startkey": {`"` + w.Namespace + `:"`}, "endkey": {`"` + w.Namespace + `:\ufff0"`}}
	if err := json.Unmarshal([]byte(send(http.MethodGet, "/_all_docs?"+q.Encode(), "").Body), &page); err != nil || len(page.Rows) == 0 {
		w.T.Fatalf("%v, %d entries", err, len(page.Rows))
	}
	for _, r := range page.Rows {
		send(http.MethodDelete, "/"+url.PathEscape(r.ID)+"?rev="+r.Value.Rev, "")
	}
}

func TestKilledRecoveryStaysClosedAndCanBeResumed(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The recovery finds the lease active, since it does not take as long as the TTL.
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=15s")
	events := s.Events()
	harness.WaitForEvent(t, events, "snapshot")
	s.MustPut("one", `{}`)

	cmd := w.Command(nil, "recover", "--reason", "a test", "--next-epoch")
	out, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	sc := bufio.NewScanner(out)
	generation := ""
	for generation == "" && sc.Scan() {
		if _, rest, ok := strings.Cut(sc.Text(), "namespace closed (generation "); ok {
			generation, _, _ = strings.Cut(rest, ")")
		}
	}

	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if generation == "" {
		t.Fatal("it did not get that far")
	}
	requireNamespaceClosed(s, "two")
	w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)

	report := harness.RunRecover(w)
	if report["generation"] != generation || report["shards"].(map[string]any)["recovering"] != 2.0 {
		t.Errorf("it did not go on: %v, want generation %s", report, generation)
	}

	// The recovery has ended all leases. The holder gets lease_lost and acquires a new one.
	e := harness.WaitForEvent(t, events, "lease_lost")
	assert.Equal(t, "lease_lost", e["code"], "%v", e)
	harness.WaitForEvent(t, events, "lease_acquired")
	harness.WaitUntilWritable(s, "two")
	if w.DocumentToken("two") <= w.DocumentToken("one") {
		t.Errorf("token %d after %d", w.DocumentToken("two"), w.DocumentToken("one"))
	}

	page, err := w.Store.History(t.Context(), leaseclient.HistoryRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(10 * time.Second)})
	if assert.NoError(t, err) && assert.Len(t, page.Entries, 1, "%+v", page) {
		assert.Equal(t, leaseclient.StateRevoked, page.Entries[0].Lease.State, "%+v", page)
		assert.Equal(t, "recovery", page.Entries[0].EndedBy, "%+v", page)
	}
}

func TestRecoveryFromDocumentsWhereTheRegistryIsGone(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "known")
	s.MustPut("known-1", `{}`)
	s.Stop()
	yesterday := own.BackupAndRestart()

	s = w.StartWithLease("guarded", "known")
	s.MustPut("known-2", `{}`)
	a := s.World.Direct(http.MethodGet, "/known-2", "", http.StatusOK)
	token := w.DocumentToken("known-2")
	// The recovery reads the stamps of deleted documents, too.
	r, err := w.Do("http://"+s.Couch, http.MethodDelete, "/known-2?rev="+fmt.Sprint(a.JSON()["_rev"]), "")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, r.Code, "%+v", r)
	s.Stop()

	own.Restore(yesterday)
	deleteRegistryEntries(w)
	report := harness.RunRecover(w, "--from-documents", w.DB)
	assert.Equal(t, 0.0, report["registered"], "%v", report)
	assert.Equal(t, 1.0, report["raised"], "%v", report)
	assert.Equal(t, 0.0, report["unknown"], "%v", report)
	assert.Equal(t, 2.0, report["documents"], "%v", report)
	assert.Equal(t, float64(token), report["highest_token"], "%v", report)
	if n := w.LastToken(harness.Identity(t, "known")); n != token {
		t.Errorf("the counter is at %d", n)
	}

	// The lease store is empty, so it learns of the locks only from the documents.
	own.Do("FLUSHALL")
	report = harness.RunRecover(w, "--from-documents", w.DB)
	assert.Equal(t, 1.0, report["unknown"], "%v", report)
	assert.Equal(t, 1.0, report["epoch"], "%v", report)

	s = w.StartWithLease("guarded", "known")
	s.MustPut("after", `{}`)
	if got := w.DocumentToken("after"); got <= harness.EpochTokens {
		t.Errorf("token %d", got)
	}
}

func TestWithoutARegistryAnyRestartRequiresANewEpoch(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=off")
	// The lease cannot be renewed after the restart, and must last for the three writes that follow.
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=15s")
	s.MustPut("one", `{}`)

	own.Restart()
	for range 3 {
		if a, err := s.Put("two", `{}`); assert.NoError(t, err) {
			assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
		}
	}
	fresh := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=fresh")
	requireNamespaceClosed(fresh, "three")

	report := harness.RunRecover(w)
	assert.Equal(t, 1.0, report["epoch"], "%v", report)
	harness.WaitUntilWritable(s, "two")
	if got := w.DocumentToken("two"); got <= harness.EpochTokens {
		t.Errorf("token %d", got)
	}

	// Lease store and registry are both empty, so nobody knows which fencing tokens were used.
	own.Do("FLUSHALL")
	cmd := w.Command(nil, "recover", "--reason", "a test", "--shards", "2")
	n, out := harness.ExitCode(cmd)
	assert.Equal(t, 2, n, out)
	assert.Contains(t, out, "higher than any used before")

	report = harness.RunRecover(w, "--epoch", "7")
	if report["epoch"] != 7.0 {
		assert.Equal(t, 8.0, report["epoch"], "%v", report)
	}
	harness.WaitUntilWritable(s, "three")
	if got := w.DocumentToken("three"); got <= 7*harness.EpochTokens {
		t.Errorf("token %d", got)
	}
}

func TestTrustedStoreContinuesAfterARestart(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=trust-store")
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=20s")
	s.MustPut("one", `{}`)
	own.Restart()
	harness.WaitUntilWritable(s, "two")
	if w.DocumentToken("two") != 1 {
		t.Error("the lease was lost")
	}
}

func TestRecoveryIsAuditedAndRequiresAReason(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.StartWithLease("guarded", "target")
	s.MustPut("one", `{}`)
	s.Stop()

	if n, out := harness.ExitCode(w.Command(nil, "recover")); n != 2 || !strings.Contains(out, "--reason") {
		t.Errorf("recover does not refuse as it should: exit code %d, %s", n, out)
	}

	file := filepath.Join(t.TempDir(), "audit")
	own.Do("FLUSHALL")
	out, err := w.Command([]string{"FENCERIDER_AUDIT_FILE=" + file}, "recover", "--incident", "inc-7", "--shards", "2").CombinedOutput()
	if assert.NoError(t, err, "%s", out) {
		assert.Contains(t, string(out), "the namespace is open")
		assert.Contains(t, string(out), "token counter 0 -> 1")
	}

	var codes []string
	for _, e := range harness.AuditRecords(t, file, "target_lease_recover") {
		codes = append(codes, fmt.Sprint(e["code"]))
		assert.Equal(t, "inc-7", e["incident_id"], "%v", e)
	}
	assert.Equal(t, "recovery_started recovery_raised recovery_finished", strings.Join(codes, " "))

	// The recovery does nothing when it cannot write its audit event.
	if n, out := harness.ExitCode(w.Command([]string{"FENCERIDER_AUDIT_DATABASE=audit", "FENCERIDER_COUCHDB_URL=http://127.0.0.1:1", "FENCERIDER_REGISTRY_URL=" + w.Couch.String()}, "recover", "--reason", "x")); n == 0 || !strings.Contains(out, "audit") {
		t.Errorf("recover does not refuse as it should: exit code %d, %s", n, out)
	}
	if s := w.StartWithLease("guarded", "target"); s != nil {
		s.MustPut("after", `{}`)
	}
}

// TestRequestThatTheStoreHasForgottenIsNeverGrantedAgain repeats an acquisition that the lease
// store has lost. The registry has it, since the lease has written.
func TestRequestThatTheStoreHasForgottenIsNeverGrantedAgain(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Start("guarded")
	s.WaitReady()

	old := `{"target_id":"target","request_id":"request_old"}`
	first := s.Control("/v1/leases/acquire", old)
	require.Equal(t, http.StatusOK, first.Code, "%+v", first)
	s.MustPut("one", `{}`)

	own.Do("FLUSHALL")
	harness.RunRecover(w)
	unknown := func(when string) {
		t.Helper()
		leasetest.Eventually(t, "the store is open", func() bool { ok, _ := s.Readiness(); return ok })
		a := s.Control("/v1/leases/acquire", old)
		assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%s: %+v", when, a)
		assert.Equal(t, "lease_outcome_unknown", a.JSON()["code"], "%s: %+v", when, a)
	}
	unknown("after the recovery")

	second := s.Control("/v1/leases/acquire", `{"target_id":"target","request_id":"request_new"}`)
	lease, _ := second.JSON()["lease"].(map[string]any)
	require.Equal(t, http.StatusOK, second.Code, "%+v", second)
	require.Greater(t, lease["fencing_token"].(float64), float64(harness.EpochTokens), "%+v", second)
	a := s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, lease["lease_id"]))
	require.Equal(t, http.StatusOK, a.Code, "%+v", a)
	unknown("after another had it")
}

// TestLockWithPartlyLostOutcomesIsRecovered deletes one of the two keys that hold the outcomes of
// a lock's writes. An eviction can do that, and a clock that is an hour ahead for a moment.
func TestLockWithPartlyLostOutcomesIsRecovered(t *testing.T) {
	t.Parallel()
	for _, part := range []string{"done", "doneq"} {
		t.Run(part, func(t *testing.T) {
			t.Parallel()
			own := harness.NewStore(t)
			w := own.World()
			s := w.StartWithLease("guarded", "target")

			// The store keeps an ending only where somebody may ask for it.
			r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/one", strings.NewReader(`{}`))
			require.NoError(t, err)
			w.SetCredentials(r)
			r.Header.Set("Idempotency-Key", "one")
			_, err = w.Send(r)
			require.NoError(t, err)
			s.Stop()

			own.Do(append([]string{"DEL"}, w.ValkeyKeys(part, harness.Identity(t, "target"))...)...)
			b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
			leasetest.Eventually(t, "somebody is told why", func() bool { return strings.Contains(b.Logs(), "log: its keys contradict each other") })

			report := harness.RunRecover(w)
			assert.Equal(t, 1.0, report["damaged"], "%v", report)
			assert.Equal(t, 1.0, report["removed"], "%v", report)

			b.WaitReady()
			b.MustPut("two", `{}`)
			harness.AssertTokenIncreased(w, "one", "two")
		})
	}
}

func TestRecoveryWithoutARegistryContinuesAboveARestoredBackup(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=off")
	write := func(document string) {
		s := w.StartWithLease("guarded", "target")
		s.MustPut(document, `{}`)
		s.Stop()
	}
	write("first")
	night := own.BackupAndRestart()
	harness.RunRecover(w)
	write("restarted")

	own.Restore(night)
	harness.RunRecover(w)
	write("restored")

	// An empty store needs an epoch, but any will do.
	own.Do("FLUSHALL")
	code, out := harness.ExitCode(w.Command(nil, "recover", "--dry-run"))
	assert.Equal(t, 2, code, out)
	assert.Contains(t, out, "--epoch 1 is enough")
	harness.RunRecover(w, "--epoch", "1")
	write("emptied")

	harness.AssertTokenIncreased(w, "first", "restarted")
	harness.AssertTokenIncreased(w, "restarted", "restored")
	harness.AssertTokenIncreased(w, "restored", "emptied")
}

func TestRecoveryWithBadInputLeavesTheNamespaceOpen(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")

	for _, flags := range [][]string{{"--epoch", "8192"}, {"--from-documents", w.DB + ",no-such-database"}} {
		dry, _ := harness.ExitCode(w.Command(nil, append([]string{"recover", "--dry-run"}, flags...)...))
		code, out := harness.ExitCode(w.Command(nil, append([]string{"recover", "--reason", "a slip"}, flags...)...))
		assert.NotZero(t, code, out)
		assert.Equal(t, code, dry, "the exit code of the dry run with %v", flags)
	}
	s.MustPut("one", `{}`)
}
