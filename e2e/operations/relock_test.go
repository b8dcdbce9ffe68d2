package operations

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// policyOf makes the world use a policy by which all documents need the lease of the given target.
func policyOf(w *harness.World, target string, rest ...string) {
	w.T.Helper()
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	text := "version: 1\ndefaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\ncouch:\n  rules:\n" +
		"    - {database: " + w.DB + ", documents: \"off:*\", fence: \"off\"}\n" +
		"    - {database: " + w.DB + ", identity: {target_id: \"" + target + "\"}" + strings.Join(rest, "") + "}\n"
	require.NoError(w.T, os.WriteFile(w.Policy, []byte(text), 0o600))
}

// withLease runs write with a sidecar that holds the lease of a target, and then stops the sidecar.
func withLease(w *harness.World, target string, write func(s *harness.Sidecar)) {
	w.T.Helper()
	s := w.StartWithLease("guarded", target)
	write(s)
	s.Stop()
}

// relock runs `fencerider relock` and returns its result.
func relock(w *harness.World, args ...string) harness.RelockResult {
	w.T.Helper()
	return harness.RelockWith(w, nil, args...)
}

// lockOf returns the lock key in a document's stamp.
func lockOf(w *harness.World, id string) any {
	w.T.Helper()
	s, _ := w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()["fence"].(map[string]any)
	return s["lock_key"]
}

// seq returns the last sequence number of the database. It changes with every write.
func seq(w *harness.World) any {
	w.T.Helper()
	return w.Direct(http.MethodGet, "/_changes", "", http.StatusOK).JSON()["last_seq"]
}

// contentOf returns a document without its revision, its stamp and CouchDB's description of
// attachments. Numbers keep their form.
func contentOf(w *harness.World, id string) string {
	w.T.Helper()
	var m map[string]json.RawMessage
	require.NoError(w.T, json.Unmarshal([]byte(w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).Body), &m))
	delete(m, "_rev")
	delete(m, "fence")
	if raw, ok := m["_attachments"]; ok {
		var all any
		require.NoError(w.T, json.Unmarshal(raw, &all))
		m["_attachments"], _ = json.Marshal(all)
	}
	b, err := json.Marshal(m)
	require.NoError(w.T, err)
	return string(b)
}

// revisionOf returns a document's revision.
func revisionOf(w *harness.World, id string) string {
	w.T.Helper()
	return fmt.Sprint(w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()["_rev"])
}

func TestRelockAfterAChangeOfThePolicy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		s.MustPut("a", `{"target":"x","n":1.50,"text":"\u00e9 <&>","nested":{"b":[1,2,{"c":null}]}}`)
		s.MustPut("b", `{"target":"y"}`)
		s.MustPut("no-target", `{}`)
		s.MustPut("gone", `{"target":"x"}`)
		r := harness.SendThrough(s, http.MethodDelete, "/gone?rev="+revisionOf(w, "gone"), "")
		require.Equal(t, http.StatusOK, r.Code, "%+v", r)
		r = harness.SendThrough(s, http.MethodPut, "/a/file.txt?rev="+revisionOf(w, "a"), "attached", "Content-Type", "text/plain")
		require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	})
	w.Direct(http.MethodPut, "/unstamped", `{"target":"x"}`, http.StatusCreated)
	w.Direct(http.MethodPut, "/off:1", `{}`, http.StatusCreated)
	w.Direct(http.MethodPut, "/_design/views", `{"views":{}}`, http.StatusCreated)
	policyOf(w, "{doc.target}")
	withLease(w, "x", func(s *harness.Sidecar) {
		r := harness.SendThrough(s, http.MethodPut, "/a?rev="+revisionOf(w, "a"), `{"target":"x"}`)
		require.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
		require.Equal(t, "lock_mismatch", r.Header.Get("Fencerider-Code"), "%+v", r)
	})

	before := seq(w)
	dry := relock(w, "--dry-run")
	dry.Expect(t, 1, 2)
	locks, _ := dry.Report["locks"].([]any)
	first, _ := locks[0].(map[string]any)
	if assert.Len(t, locks, 2) {
		assert.Equal(t, harness.Identity(t, "old").LockKey(), first["from_lock"], "%v", locks)
		assert.Equal(t, harness.Identity(t, "old").Canonical(), first["from_identity"], "%v", locks)
		assert.Contains(t, fmt.Sprint(locks), harness.Identity(t, "x").Canonical())
	}
	left, _ := dry.Report["left"].(map[string]any)
	assert.Equal(t, 1.0, left["unstamped"], "%v", left)
	assert.Equal(t, 1.0, left["unfenced"], "%v", left)
	assert.Equal(t, 1.0, left["design_document"], "%v", left)
	assert.Len(t, left, 3)
	n, out := harness.ExitCode(w.Command(nil, "relock", "--database", w.DB, "--dry-run"))
	assert.Equal(t, 1, n, out)
	assert.Contains(t, out, "nothing was changed")
	assert.Contains(t, out, harness.Identity(t, "old").Canonical())
	if after := seq(w); after != before || w.LastToken(harness.Identity(t, "y")) != 0 {
		t.Errorf("a dry run went from %v to %v", before, after)
	}

	content := contentOf(w, "a")
	r := relock(w)
	r.Expect(t, 1, 2)
	assert.Equal(t, "unresolved", r.Reason("no-target"), "%v", r.Left)
	assert.Len(t, r.Left, 1)
	if got := contentOf(w, "a"); got != content || !strings.Contains(got, `"file.txt"`) {
		t.Errorf("%s, was %s", got, content)
	}
	a := w.Direct(http.MethodGet, "/a/file.txt", "", http.StatusOK)
	assert.Equal(t, "attached", a.Body, "%+v", a)
	for id, of := range map[string]string{"a": "x", "b": "y", "no-target": "old"} {
		got := lockOf(w, id)
		assert.Equal(t, harness.Identity(t, of).LockKey(), got, id)
	}
	w.Direct(http.MethodGet, "/gone", "", http.StatusNotFound)
	if harness.LeaseState(w, "x") != "" || harness.LeaseState(w, "y") != "" {
		t.Error("the leases were not given back")
	}
	withLease(w, "x", func(s *harness.Sidecar) {
		r := harness.SendThrough(s, http.MethodPut, "/a?rev="+revisionOf(w, "a"), `{"target":"x"}`)
		assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	})

	// A second run finds nothing to do.
	before = seq(w)
	again := relock(w, "--documents", "[ab]*")
	again.Expect(t, 0, 0)
	again = relock(w, "--documents", "?")
	again.Expect(t, 0, 0)
	if after := seq(w); after != before {
		t.Errorf("from %v to %v", before, after)
	}
	// --unstamped also moves documents without a stamp.
	relock(w, "--unstamped", "--documents", "u*").Expect(t, 0, 1)
	got := lockOf(w, "unstamped")
	assert.Equal(t, harness.Identity(t, "x").LockKey(), got)
}

func TestRelockLeavesALockThatIsHeld(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		s.MustPut("a", `{"target":"x"}`)
		s.MustPut("b", `{"target":"y"}`)
		s.MustPut("c", `{"target":"x"}`)
	})
	policyOf(w, "{doc.target}")
	s := w.StartWithLease("guarded", "x")
	r := relock(w, "--wait", "300ms")
	r.Expect(t, 1, 1)
	assert.Equal(t, "lock_held", r.Reason("a"), "%v", r.Left)
	assert.Equal(t, "lock_held", r.Reason("c"), "%v", r.Left)
	assert.Equal(t, lockOf(w, "a"), harness.Identity(t, "old").LockKey(), "%v", r.Left)
	assert.Equal(t, lockOf(w, "b"), harness.Identity(t, "y").LockKey(), "%v", r.Left)
	// With --wait, relock waits for the holder of the new lock.
	moved := harness.Async(t, func() harness.RelockResult { return relock(w, "--wait", "30s") })
	s.Stop()
	got := moved()
	got.Expect(t, 0, 2)
}

// TestRelockWhileAWorkerUsesTheOldLock runs relock while a worker of the old lock writes the same
// document. Whichever write comes first, no acknowledged write is lost.
func TestRelockWhileAWorkerUsesTheOldLock(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	s := w.StartWithLease("guarded", "old")
	for _, id := range []string{"worker-first", "move-first"} {
		s.MustPut(id, `{"target":"x","n":1}`)
	}
	policyOf(w, "{doc.target}")

	points := t.TempDir()
	arm := func(point string) {
		t.Helper()
		harness.MustWrite(t, filepath.Join(points, point+".armed"), "")
	}
	arm("couch.after-begin")
	moved := harness.Async(t, func() harness.RelockResult {
		return harness.RelockWith(w, []string{"FENCERIDER_TEST_FAILPOINTS=" + points}, "--documents", "worker-first")
	})
	leasetest.Eventually(t, "the move is accepted", func() bool {
		_, err := os.Stat(filepath.Join(points, "couch.after-begin.hit"))
		return err == nil
	})
	if r := harness.SendThrough(s, http.MethodPut, "/worker-first?rev="+revisionOf(w, "worker-first"), `{"target":"x","n":2}`); r.Code != http.StatusCreated {
		t.Fatalf("the worker's write is answered %+v", r)
	}
	harness.MustWrite(t, filepath.Join(points, "couch.after-begin.release"), "")
	r := moved()
	r.Expect(t, 0, 1)
	if got := contentOf(w, "worker-first"); !strings.Contains(got, `"n":2`) || lockOf(w, "worker-first") != harness.Identity(t, "x").LockKey() {
		t.Errorf("%s under %v", got, lockOf(w, "worker-first"))
	}

	rev := revisionOf(w, "move-first")
	s.ArmFailpoint("couch.before-begin")
	refused := harness.Async(t, func() harness.Response {
		return harness.SendThrough(s, http.MethodPut, "/move-first?rev="+rev, `{"target":"x","n":2}`)
	})
	s.WaitForFailpoint("couch.before-begin")
	relock(w, "--documents", "move-first").Expect(t, 0, 1)
	s.ReleaseFailpoint("couch.before-begin")
	// The worker's revision is outdated, so it gets a conflict. With the new revision it gets
	// lock_mismatch.
	a := refused()
	assert.Equal(t, http.StatusConflict, a.Code, "%+v", a)
	a = harness.SendThrough(s, http.MethodPut, "/move-first?rev="+revisionOf(w, "move-first"), `{"target":"x","n":2}`)
	assert.Equal(t, http.StatusForbidden, a.Code, "%+v", a)
	assert.Equal(t, "lock_mismatch", a.Header.Get("Fencerider-Code"), "%+v", a)
	if got := contentOf(w, "move-first"); !strings.Contains(got, `"n":1`) || lockOf(w, "move-first") != harness.Identity(t, "x").LockKey() {
		t.Errorf("%s under %v", got, lockOf(w, "move-first"))
	}
	s.Stop()
}

// TestRelockUnderLoad moves documents while workers of the old lock count in them. Each worker
// stops at its first refusal. Every acknowledged count must be stored.
func TestRelockUnderLoad(t *testing.T) {
	t.Parallel()
	const workers, each = 3, 5
	w := harness.NewWorld(t)
	policyOf(w, "old")
	s := w.StartWithLease("guarded", "old")
	for i := range workers * each {
		s.MustPut(fmt.Sprintf("c-%02d", i), `{"target":"x","n":0}`)
	}
	policyOf(w, "{doc.target}")
	var mu sync.Mutex
	acknowledged, unknown := map[string]int{}, map[string]bool{}
	g := harness.NewGroup(t)
	counting := make(chan struct{}, workers*each)
	for k := range workers {
		g.Go(func() {
			left := map[string]string{}
			for i := range each {
				id := fmt.Sprintf("c-%02d", k*each+i)
				left[id] = revisionOf(w, id)
			}
			for n := 1; len(left) > 0 && g.Ctx.Err() == nil; n++ {
				for id, rev := range left {
					r, err := s.Put(id, fmt.Sprintf(`{"_rev":%q,"target":"x","n":%d}`, rev, n))
					mu.Lock()
					switch {
					case err == nil && r.Code == http.StatusCreated:
						acknowledged[id] = n
						left[id] = fmt.Sprint(r.JSON()["rev"])
					case err == nil && (r.Code == http.StatusConflict || r.Code == http.StatusForbidden && r.Header.Get("Fencerider-Code") == "lock_mismatch"):
						delete(left, id)
					default:
						// The outcome of this write is unknown.
						unknown[id] = true
						delete(left, id)
					}
					mu.Unlock()
				}
				select {
				case counting <- struct{}{}:
				default:
				}
			}
		})
	}
	for range workers {
		select {
		case <-counting:
		case <-g.Ctx.Done():
			g.Wait()
		}
	}
	leasetest.Eventually(t, "every document is moved", func() bool {
		r := relock(w)
		require.LessOrEqual(t, r.Code, 1, r.Stderr)
		return r.Code == 0
	})
	g.Wait()
	for i := range workers * each {
		id := fmt.Sprintf("c-%02d", i)
		d := w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()
		n, _ := d["n"].(float64)
		if int(n) != acknowledged[id] && !(unknown[id] && int(n) == acknowledged[id]+1) || lockOf(w, id) != harness.Identity(t, "x").LockKey() {
			t.Errorf("%s has %v, acknowledged was %d, under %v", id, n, acknowledged[id], lockOf(w, id))
		}
		if acknowledged[id] == 0 {
			t.Errorf("%s was never counted in", id)
		}
	}
	t.Logf("%d outcomes are unknown", len(unknown))
	s.Stop()
}

// TestRelockFinishesWhatTheOldLockHasAccepted kills a sidecar after it has accepted a write. relock
// must finish that write before it moves the document.
func TestRelockFinishesWhatTheOldLockHasAccepted(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	// The first relock must end before the lease of the killed sidecar expires.
	s := w.StartWithLease("guarded", "old", "FENCERIDER_LEASE_TTL=12s")
	s.MustPut("a", `{"target":"x","n":1}`)
	s.MustPut("b", `{"target":"x","n":1}`)
	// A commit ends after its response, and the kill must leave only the next one open.
	leasetest.Eventually(t, "both commits have ended", func() bool { return !w.HasUnsettledCommits() })
	s.ArmFailpoint("couch.after-begin")
	rev := revisionOf(w, "a")
	go func() { _, _ = w.Do("http://"+s.Couch, http.MethodPut, "/a?rev="+rev, `{"target":"x","n":2}`) }()
	s.WaitForFailpoint("couch.after-begin")
	s.Signal(syscall.SIGKILL)
	<-s.Exited
	policyOf(w, "{doc.target}")
	r := relock(w, "--wait", "0s")
	r.Expect(t, 1, 1)
	assert.Equal(t, "unfinished", r.Reason("a"), "%v", r.Left)
	assert.Equal(t, lockOf(w, "b"), harness.Identity(t, "x").LockKey(), "%v", r.Left)
	assert.Equal(t, lockOf(w, "a"), harness.Identity(t, "old").LockKey(), "%v", r.Left)
	relock(w, "--wait", "30s").Expect(t, 0, 1)
	if got := contentOf(w, "a"); !strings.Contains(got, `"n":2`) || lockOf(w, "a") != harness.Identity(t, "x").LockKey() {
		t.Errorf("%s under %v", got, lockOf(w, "a"))
	}
}

// TestRelockOfManyThatIsKilledAndInterrupted kills and interrupts relock. With --continue the next
// run goes on from there.
func TestRelockOfManyThatIsKilledAndInterrupted(t *testing.T) {
	t.Parallel()
	const n = 1000
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		for i := 0; i < n; i += 100 {
			var docs []string
			for j := i; j < i+100; j++ {
				docs = append(docs, fmt.Sprintf(`{"_id":"d-%05d","target":"t%d","n":%d}`, j, j%10, j))
			}
			r := harness.SendThrough(s, http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`)
			require.Equal(t, http.StatusCreated, r.Code, "%.300s", r.Body)
			require.NotContains(t, r.Body, "error")
		}
	})
	policyOf(w, "{doc.target}")
	checkpoint := filepath.Join(t.TempDir(), "checkpoint")
	last := func() string {
		b, err := os.ReadFile(checkpoint)
		if err != nil {
			return ""
		}
		var m map[string]any
		require.NoError(t, json.Unmarshal(b, &m), "%s", b)
		return fmt.Sprint(m["last_document"])
	}
	begin := time.Now()
	var moved float64
	at := ""
	for _, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGINT} {
		var out, errs bytes.Buffer
		cmd := w.Command(nil, "relock", "--json", "--database", w.DB, "--continue", checkpoint)
		cmd.Stdout, cmd.Stderr = &out, &errs
		require.NoError(t, cmd.Start())
		leasetest.Eventually(t, "a page is finished", func() bool { return last() > at })
		_ = cmd.Process.Signal(sig)
		r := harness.ParseRelockResult(w, cmd, cmd.Wait(), &out, &errs)
		if at = last(); at == "" || at >= fmt.Sprintf("d-%05d", n-1) {
			t.Fatalf("it was stopped behind %q", at)
		}
		if sig == syscall.SIGINT {
			m, _ := r.Report["moved"].(float64)
			assert.Equal(t, 130, r.Code, "%v %s", r.Report, r.Stderr)
			assert.NotZero(t, m, "%v %s", r.Report, r.Stderr)
			assert.Contains(t, r.Stderr, "run the same command again", "%v", r.Report)
			assert.Equal(t, at, r.Report["last_document"], "%v %s", r.Report, r.Stderr)
			moved, _ = r.Report["moved"].(float64)
		}
	}
	if moved >= n {
		t.Errorf("%v were moved before it was stopped", moved)
	}
	// A run with another selection of documents refuses the file of this one.
	r := relock(w, "--continue", checkpoint, "--documents", "d*")
	assert.Equal(t, 2, r.Code, r.Stderr)
	r = relock(w, "--continue", checkpoint)
	if assert.Zero(t, r.Code, "%v %s", r.Report, r.Stderr) {
		if assert.Equal(t, true, r.Report["finished"], "%v %s", r.Report, r.Stderr) {
			assert.Less(t, r.Report["read"].(float64), float64(n), "%v %s", r.Report, r.Stderr)
			assert.Contains(t, r.Stderr, "resuming after document", "%v", r.Report)
		}
	}
	took := time.Since(begin)
	_, err := os.Stat(checkpoint)
	assert.True(t, os.IsNotExist(err), "os.IsNotExist(err) is false: %v", err)
	var page struct {
		Rows []struct {
			Doc struct {
				ID     string `json:"_id"`
				Rev    string `json:"_rev"`
				Target string `json:"target"`
				N      int    `json:"n"`
				Fence  struct {
					LockKey string `json:"lock_key"`
				} `json:"fence"`
			}
		}
	}
	require.NoError(t, json.Unmarshal([]byte(w.Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK).Body), &page))
	for i, row := range page.Rows {
		d := row.Doc
		require.Equal(t, fmt.Sprintf("d-%05d", i), d.ID, "%+v", d)
		require.Equal(t, i, d.N, "%+v", d)
		require.Equal(t, harness.Identity(t, d.Target).LockKey(), d.Fence.LockKey, "%+v", d)
		require.True(t, strings.HasPrefix(d.Rev, "2-"), "%q has the wrong beginning: %+v", d.Rev, d)
	}
	if len(page.Rows) != n {
		t.Errorf("%d documents", len(page.Rows))
	}
	t.Logf("%d documents took %v, with a kill and an interruption", n, took.Round(time.Millisecond))
}

// TestRelockThatIsKilledInTheMiddleOfAWrite kills relock after it has accepted a write. The next
// run finishes the write.
func TestRelockThatIsKilledInTheMiddleOfAWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) { s.MustPut("a", `{"target":"x"}`) })
	policyOf(w, "{doc.target}")
	for _, point := range []string{"couch.after-begin", "couch.after-effect"} {
		points := t.TempDir()
		harness.MustWrite(t, filepath.Join(points, point+".armed"), "")
		cmd := w.Command([]string{"FENCERIDER_TEST_FAILPOINTS=" + points}, "relock", "--database", w.DB)
		require.NoError(t, cmd.Start())
		leasetest.Eventually(t, "it reaches "+point, func() bool {
			_, err := os.Stat(filepath.Join(points, point+".hit"))
			return err == nil
		})
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		r := relock(w, "--wait", "30s")
		require.Zero(t, r.Code, "%s: %v %s", point, r.Report, r.Stderr)
		require.Equal(t, lockOf(w, "a"), harness.Identity(t, "x").LockKey(), "%s: %v %s", point, r.Report, r.Stderr)
		// Move the document back for the second round.
		policyOf(w, "old")
		relock(w, "--wait", "30s").Expect(t, 0, 1)
		policyOf(w, "{doc.target}")
		if n := w.OpenCommitCount(harness.Identity(t, "x")); n != 0 {
			t.Errorf("%s: %d commits are left", point, n)
		}
	}
}

func TestRelockIsAudited(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		s.MustPut("a", `{"target":"x"}`)
		s.MustPut("b", `{}`)
	})
	policyOf(w, "{doc.target}")
	file := filepath.Join(t.TempDir(), "audit")
	audit := []string{"FENCERIDER_AUDIT_FILE=" + file}
	harness.RelockWith(w, audit, "--reason", "a test").Expect(t, 1, 1)
	events := harness.AuditRecords(t, file, "target_lease_relock")
	require.Len(t, events, 2)
	require.Equal(t, "relock_started", events[0]["code"], "%v", events)
	require.Equal(t, "relock_finished", events[1]["code"], "%v", events)
	for _, e := range events {
		assert.Equal(t, "a test", e["reason"], "%v", e)
		assert.Equal(t, w.DB, e["database"], "%v", e)
		assert.Equal(t, "operator", e["principal_class"], "%v", e)
	}
	if c, _ := events[1]["counts"].(map[string]any); c["moved"] != 1.0 || c["skipped_unresolved"] != 1.0 || c["read"] != 2.0 {
		t.Errorf("the audit event has the wrong counts: %v", events[1])
	}
	if a, r := harness.AuditRecords(t, file, "target_lease_acquire"), harness.AuditRecords(t, file, "target_lease_release"); assert.Len(t, a, 1, "%v", r) {
		if assert.Len(t, r, 1, "%v", a) {
			assert.Equal(t, "lease_acquired", a[0]["code"], "%v %v", a, r)
			assert.Equal(t, "lease_released", r[0]["code"], "%v %v", a, r)
		}
	}
	// relock does not start when it cannot write its audit event.
	before := seq(w)
	policyOf(w, "third")
	broken := harness.RelockWith(w, []string{"FENCERIDER_AUDIT_DATABASE=audit", "FENCERIDER_COUCHDB_URL=http://127.0.0.1:1", "FENCERIDER_REGISTRY_URL=" + w.Couch.String()})
	assert.NotZero(t, broken.Code, broken.Stderr)
	assert.Contains(t, broken.Stderr, "relock was not started", "%d", broken.Code)
	assert.Equal(t, before, seq(w), "%d %s", broken.Code, broken.Stderr)
	for _, args := range [][]string{{"relock"}, {"relock", "--database", "NO"}, {"relock", "--database", w.DB, "--dry-run", "--continue", "x"}, {"relock", "--database", "fencerider-registry"}, {"relock", "--database", w.DB, "--documents", `a\`}} {
		n, out := harness.ExitCode(w.Command(nil, args...))
		assert.Equal(t, 2, n, "%v: %s", args, out)
	}
	w.Policy = ""
	r := relock(w)
	assert.Equal(t, 2, r.Code, r.Stderr)
	assert.Contains(t, r.Stderr, "POLICY_FILE")
	policyOf(w, "third")
	n, out := harness.ExitCode(w.Command(nil, "relock", "--database", w.DB+"x"))
	assert.NotZero(t, n, out)
	assert.Contains(t, out, "does not exist", "%d", n)
}

func TestRelockReportsConflictsAndInvalidatedLeases(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) { s.MustPut("a", `{"target":"x","n":1}`) })
	w.Direct(http.MethodPost, "/_bulk_docs", `{"new_edits":false,"docs":[{"_id":"a","_rev":"1-0000000000000000000000000000000a","target":"x","n":2}]}`, http.StatusCreated)
	winner := contentOf(w, "a")
	policyOf(w, "{doc.target}")
	r := relock(w)
	r.Expect(t, 0, 1)
	if assert.Len(t, r.Left, 1, "%v", r.Report) {
		if assert.Equal(t, 1.0, r.Report["with_other_revisions"], "%v %v", r.Left, r.Report) {
			if assert.Len(t, r.Left[0]["other_revisions"].([]any), 1, "%v %v", r.Left, r.Report) {
				assert.Equal(t, winner, contentOf(w, "a"), "%v %v", r.Left, r.Report)
			}
		}
	}
	got := w.Direct(http.MethodGet, "/a?conflicts=true", "", http.StatusOK).JSON()["_conflicts"]
	assert.Len(t, got.([]any), 1, "%v", got)

	// relock stops when an operator takes its lease away.
	policyOf(w, "y")
	points := t.TempDir()
	harness.MustWrite(t, filepath.Join(points, "couch.before-begin.armed"), "")
	moved := harness.Async(t, func() harness.RelockResult {
		return harness.RelockWith(w, []string{"FENCERIDER_TEST_FAILPOINTS=" + points})
	})
	leasetest.Eventually(t, "it is about to begin", func() bool {
		_, err := os.Stat(filepath.Join(points, "couch.before-begin.hit"))
		return err == nil
	})
	w.InvalidateLease(harness.Identity(t, "y"), leaseclient.StateRevoked)
	harness.MustWrite(t, filepath.Join(points, "couch.before-begin.release"), "")
	r = moved()
	r.Expect(t, 1, 0)
	if r.Reason("a") != "lease_taken" || !slices.Contains([]any{harness.Identity(t, "x").LockKey()}, lockOf(w, "a")) {
		t.Errorf("want a skipped for lease_taken and under the lock of x; skipped: %v", r.Left)
	}
}

// TestRelockSurvivesAClosedOutputPipe closes the pipe with relock's output. That must not end relock.
func TestRelockSurvivesAClosedOutputPipe(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		s.MustPut("a", `{}`)
		s.MustPut("b", `{"target":"x"}`)
	})
	policyOf(w, "{doc.target}")
	r, out, err := os.Pipe()
	require.NoError(t, err)
	_ = r.Close()
	cmd := w.Command(nil, "relock", "--json", "--database", w.DB)
	cmd.Stdout = out
	var errs bytes.Buffer
	cmd.Stderr = &errs
	_ = cmd.Run()
	_ = out.Close()
	n := cmd.ProcessState.ExitCode()
	assert.Equal(t, 1, n)
	assert.Contains(t, errs.String(), "write the report")
	if lockOf(w, "b") != harness.Identity(t, "x").LockKey() || harness.LeaseState(w, "x") != "" {
		t.Errorf("b is under %v, and the lease is %q", lockOf(w, "b"), harness.LeaseState(w, "x"))
	}
}

// TestRelockRemembersWhatWasSkippedBefore continues a run. The output must also name documents that
// the previous run has skipped. relock must find out that it cannot write the --continue file
// before it moves a document.
func TestRelockRemembersWhatWasSkippedBefore(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) {
		s.MustPut("a", `{}`)
		s.MustPut("b", `{"target":"x"}`)
	})
	policyOf(w, "{doc.target}")
	r := relock(w, "--continue", filepath.Join(t.TempDir(), "no", "checkpoint"))
	assert.Equal(t, 2, r.Code, r.Stderr)
	assert.Equal(t, lockOf(w, "b"), harness.Identity(t, "old").LockKey(), r.Stderr)
	checkpoint := filepath.Join(t.TempDir(), "checkpoint")
	// A run that could not write its audit event moves nothing, and leaves the file as it is.
	harness.RelockWith(w, []string{"FENCERIDER_AUDIT_FILE=/dev/full"}, "--continue", checkpoint)
	b, err := os.ReadFile(checkpoint)
	require.NoError(t, err)
	// This file looks as after a run that was stopped behind the first page.
	harness.MustWrite(t, checkpoint, strings.NewReplacer(`"last_document":""`, `"last_document":"a"`, `"skipped":0`, `"skipped":1`).Replace(string(b)))
	r = relock(w, "--continue", checkpoint)
	r.Expect(t, 1, 1)
	assert.Contains(t, r.Stderr, "1 documents were skipped, 1 of them before")
	r = relock(w, "--continue", checkpoint)
	assert.Equal(t, 1, r.Code, "%v", r.Left)
	assert.Equal(t, "unresolved", r.Reason("a"), "%v", r.Left)
}

func TestDryRunOfRelockRefusesWhatRelockRefuses(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policyOf(w, "old")
	withLease(w, "old", func(s *harness.Sidecar) { s.MustPut("a", `{}`) })
	policyOf(w, "new")

	for refusal, setting := range map[string]string{
		"the lease store refuses": "FENCERIDER_NAMESPACE=other-" + w.DB,
		"open audit file":         "FENCERIDER_AUDIT_FILE=" + filepath.Join(t.TempDir(), "missing", "audit"),
	} {
		dry := harness.RelockWith(w, []string{setting}, "--dry-run")
		actual := harness.RelockWith(w, []string{setting})

		require.Contains(t, actual.Stderr, refusal)
		assert.Contains(t, dry.Stderr, refusal, "the dry run")
		assert.Equal(t, actual.Code, dry.Code, refusal)
	}
}
