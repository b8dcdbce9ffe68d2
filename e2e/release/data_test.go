package release

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestReleasedDataOpens opens the stored data of each release with the present version. This
// version must find all of it, finish the accepted writes, and continue with higher fencing tokens,
// in the release's format and after an upgrade.
// The lease store's clock shows the time of the recording, since leases and results expire at a
// certain time. FENCERIDER_TEST_RECORD names a release whose data the test records first.
func TestReleasedDataOpens(t *testing.T) {
	t.Parallel()
	if name := os.Getenv("FENCERIDER_TEST_RECORD"); name != "" {
		recordReleaseData(t, name)
		recordUnfinishedMessage(t, name)
	}
	for _, release := range harness.Releases(t) {
		t.Run(release, func(t *testing.T) { openData(t, release, false) })
		t.Run(release+" upgraded", func(t *testing.T) { openData(t, release, true) })
		t.Run(release+" unfinished message", func(t *testing.T) { finishRecordedMessage(t, release) })
	}
}

// restore starts a Valkey with recorded data, and loads the recorded documents into CouchDB. It
// returns a world on those servers, and a private copy of the recorded files.
func restore(t *testing.T, recorded stored) (*harness.World, stored) {
	t.Helper()
	// Sidecars refuse files that others can read. git does not store modes, so the copy gets them anew.
	d := stored(t.TempDir())
	harness.CopyTree(t, string(recorded), string(d))
	store := harness.PrepareStore(t)
	store.EnableFakeClock()
	harness.CopyTree(t, d.file("valkey"), filepath.Join(store.Dir, "appendonlydir"))
	at, err := strconv.ParseInt(d.text(t, "time"), 10, 64)
	require.NoError(t, err)
	// The recorded second is rounded down. A clock that is behind a lease's last renewal would make the store move that lease back.
	store.SetClock(strconv.FormatInt(at+1-time.Now().Unix(), 10))
	store.Start()
	w := storedWorld(t, harness.Current().Build, store)
	loadData(w, t, d)
	return w, d
}

func openData(t *testing.T, release string, upgraded bool) {
	w, d := restore(t, dataOf(release))
	keeps(w, t, d)
	// A store of format 3 skips its reserved tokens at a restart.
	nextToken, upgradeSays := uint64(1_000_001), "already uses format 3"
	if slices.Contains(beforeFormat3, release) {
		nextToken, upgradeSays = 2, "was upgraded to format 3"
	}
	if upgraded {
		require.Contains(t, harness.MustRun(t, w.Command(nil, "upgrade")), upgradeSays)
	}

	// Every view prints the same as with the release.
	api := harness.FreeAddr(t)
	a := w.Start(w.Build, "FENCERIDER_API_LISTEN="+api, "FENCERIDER_AUDIT_FILE="+d.file("audit.jsonl"))
	a.WaitReady()
	text := d.text(t, "views.txt") + "\n"
	for _, v := range views {
		_, was, there := strings.Cut(text, strings.Join(v, " ")+"\n")
		was, _, _ = strings.Cut(was, "\n")
		if is := view(w, t, a, v); !there || !within([]byte(was), []byte(is)) {
			t.Errorf("%v showed\n%s\nand shows\n%s", v, was, is)
		}
	}
	key := d.text(t, "key")
	ask := func(args ...string) leaseclient.Lease {
		t.Helper()
		out, err := w.Command(firstRequests(api, key), args...).CombinedOutput()
		require.NoError(t, err, "%v: %s", args, out)
		return grantIn(t, string(out))
	}
	if was, is := grantIn(t, d.text(t, "first.json")), ask(firstRequest...); was.LeaseID != is.LeaseID || was.Token != is.Token {
		t.Errorf("the first request has granted %s, and its repetition grants %s", was.LeaseID, is.LeaseID)
	}

	// A sidecar with the state file of the killed one takes up its lease. When it releases the
	// lease, the accepted writes are finished.
	b := w.Prepare(w.Build, nil, []string{"run"}, "FENCERIDER_LEASE_TARGET_ID=held", "FENCERIDER_LEASE_TTL=1h")
	held := installStateFile(b, t, d)
	b.Launch()
	b.WaitReady()
	if l := grantIn(t, view(w, t, b, views[0])); l.LeaseID != held {
		t.Errorf("the sidecar held %s before it was killed, and has %s", held, l.LeaseID)
	}
	if r, err := b.Put("finished", next(w, t, "finished")); err != nil || r.Code != http.StatusCreated {
		t.Errorf("a document of before cannot be written: %v %+v", err, r)
	}
	b.Stop()
	leasetest.Eventually(t, "the document arrives", func() bool {
		r, err := w.Do(w.Couch.String(), http.MethodGet, "/open", "")
		return err == nil && r.Code == http.StatusOK && strings.Contains(r.Body, "on its way")
	})
	var arrived []amqp091.Delivery
	leasetest.Eventually(t, "the message arrives", func() bool {
		arrived = append(arrived, w.DrainQueue()...)
		return len(arrived) > 0
	})
	if len(arrived) != 1 || string(arrived[0].Body) != "on its way" || harness.Token(arrived[0]) != 1 || w.DocumentToken("open") != 1 {
		t.Errorf("the document has token %d, and there are %s", w.DocumentToken("open"), harness.Bodies(arrived))
	}
	leasetest.Eventually(t, "the log is empty", func() bool { return !strings.Contains(view(w, t, a, []string{"log", "list"}), "commit_id") })

	// The next lease of every lock has a higher fencing token.
	for _, key := range []string{"held", "expired", "revoked", "released", "aside"} {
		if l := ask("lease", "acquire", "--tenant", "tenant", "--program", "program", "--namespace", "ns", "--actor", "actor", "--target", key, "--instance", "i2", "--json"); l.Token != nextToken {
			t.Errorf("%s goes on with token %d", key, l.Token)
		}
	}

	// Writes in quarantine can be delivered, the workers file is valid, and the audit can be read.
	require.NoError(t, w.Channel.ExchangeDeclare(storedExchange, "fanout", false, false, false, false, nil))
	require.NoError(t, w.Channel.QueueBind(w.Queue, "", storedExchange, false, nil))
	if status, out := harness.ExitCode(w.Command(nil, "quarantine", "retry", "--all")); status != 0 {
		t.Errorf("quarantine retry: %d %s", status, out)
	}
	if ms := w.DrainQueue(); len(ms) != 1 || string(ms[0].Body) != "set aside" {
		t.Errorf("out of quarantine came %s", harness.Bodies(ms))
	}
	c := w.StartWithLease(w.Build, "work", "FENCERIDER_WORKERS_FILE="+d.file("workers.yaml"), "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_AMQP_LOGIN=sidecar")
	for password, want := range map[string]int{d.text(t, "worker-token"): http.StatusCreated, "another token": http.StatusUnauthorized} {
		r, err := http.NewRequest(http.MethodPut, "http://"+c.Couch+"/"+w.DB+"/worker", strings.NewReader(`{"target":"work"}`))
		require.NoError(t, err)
		r.SetBasicAuth("worker", password)
		if res, err := w.Send(r); err != nil || res.Code != want {
			t.Errorf("a worker gets %v %+v, want %d", err, res, want)
		}
	}
	_, found := harness.ExitCode(w.Command([]string{"FENCERIDER_AUDIT_FILE=" + d.file("audit.jsonl")}, "audit", "search", "--json"))
	b2, err := os.ReadFile(dataOf(release).file("audit.jsonl"))
	require.NoError(t, err)
	for line := range strings.Lines(string(b2)) {
		var e struct {
			ID string `json:"decision_id"`
		}
		if err := json.Unmarshal([]byte(line), &e); err != nil || e.ID == "" || !strings.Contains(found, e.ID) {
			t.Errorf("the audit does not show %s", line)
		}
	}
}

// loadData writes the stored documents to CouchDB, with their revisions.
func loadData(w *harness.World, t *testing.T, d stored) {
	t.Helper()
	var dbs map[string]struct {
		Rows []struct{ Doc json.RawMessage }
	}
	require.NoError(t, json.Unmarshal([]byte(d.text(t, "couchdb.json")), &dbs))
	for db, all := range dbs {
		if db != w.DB {
			inDatabase(w, db).Direct(http.MethodPut, "", "", http.StatusCreated)
		}
		var docs []string
		for _, row := range all.Rows {
			docs = append(docs, string(row.Doc))
		}
		inDatabase(w, db).Direct(http.MethodPost, "/_bulk_docs", `{"new_edits":false,"docs":[`+strings.Join(docs, ",")+`]}`, http.StatusCreated)
	}
}

// next returns a stored document with its revision, as a worker would write it back.
func next(w *harness.World, t *testing.T, id string) string {
	t.Helper()
	doc := w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()
	doc["again"] = true
	b, err := json.Marshal(doc)
	require.NoError(t, err)
	return string(b)
}

// installStateFile gives a sidecar the state file of the stored data, and returns the lease in it. A state
// file is valid for one boot of the machine, so the copy gets the id of this boot.
func installStateFile(s *harness.Sidecar, t *testing.T, d stored) string {
	t.Helper()
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	require.NoError(t, err)
	var state map[string]any
	require.NoError(t, json.Unmarshal([]byte(d.text(t, "state.json")), &state))
	lease := state["leases"].([]any)[0].(map[string]any)
	state["boot_id"] = strings.TrimSpace(string(boot))
	lease["end_boot_ns"] = int64(leaseclient.SystemClock().Boot() + 30*time.Minute)
	b, err := json.Marshal(state)
	require.NoError(t, err)
	require.NoError(t, os.Mkdir(filepath.Join(s.Dir, "s"), 0o700))
	harness.MustWrite(t, filepath.Join(s.Dir, "s", "state.json"), string(b))
	return lease["lease_id"].(string)
}

// grantIn returns the lease in an answer of the lease API.
func grantIn(t *testing.T, answer string) leaseclient.Lease {
	t.Helper()
	var out struct {
		Lease struct {
			ID    string `json:"lease_id"`
			Token uint64 `json:"fencing_token"`
		}
	}
	if err := json.Unmarshal([]byte(answer), &out); err != nil || out.Lease.ID == "" {
		t.Fatalf("no lease in %s: %v", answer, err)
	}
	return leaseclient.Lease{LeaseID: out.Lease.ID, Token: out.Lease.Token}
}

// within reports whether the JSON text is has every member of was, with the same value.
func within(was, is []byte) bool {
	var a, b any
	if json.Unmarshal(was, &a) != nil || json.Unmarshal(is, &b) != nil {
		return false
	}
	var has func(a, b any) bool
	has = func(a, b any) bool {
		switch a := a.(type) {
		case map[string]any:
			m, ok := b.(map[string]any)
			for name, v := range a {
				ok = ok && has(v, m[name])
			}
			return ok
		case []any:
			l, ok := b.([]any)
			ok = ok && len(l) == len(a)
			for i := 0; ok && i < len(a); i++ {
				ok = has(a[i], l[i])
			}
			return ok
		}
		return a == b
	}
	return has(a, b)
}
