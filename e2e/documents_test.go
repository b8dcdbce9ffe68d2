package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// documentKind is a kind of document that only the holder of the target's lease may write. It has the
// stored document at the time when the lease changes hands, and the write that the former holder
// still tries.
type documentKind struct {
	name   string
	id     string
	stands string
	stale  string
	// method and path belong to the stale write, which is a PUT of the document if they are empty.
	// REV stands for the stored revision.
	method, path string
}

// kinds lists the kinds of documents that the contract names.
var kinds = []documentKind{
	{name: "target acceptance", id: "target:1", stands: `{"target_id":"target","state":"new"}`, stale: `{"target_id":"target","state":"accepted","_rev":"REV"}`},
	{name: "target state", id: "target:2", stands: `{"target_id":"target","state":"accepted"}`, stale: `{"target_id":"target","state":"running","_rev":"REV"}`},
	{name: "new result", id: "result:new", stale: `{"target_id":"target","found":"stale"}`},
	{name: "changed result", id: "result:1", stands: `{"target_id":"target","found":1}`, stale: `{"target_id":"target","found":"stale","_rev":"REV"}`},
	{name: "result with an attachment", id: "result:2", stands: `{"target_id":"target"}`, method: http.MethodPut, path: "/result:2/page?rev=REV", stale: "stale"},
	{name: "copied result", id: "result:copy", method: "COPY", path: "/result:1"},
	{name: "deleted result", id: "result:3", stands: `{"target_id":"target"}`, method: http.MethodDelete, path: "/result:3?rev=REV"},
	{name: "results in bulk", id: "result:bulk", method: http.MethodPost, path: "/_bulk_docs", stale: `{"docs":[{"_id":"result:bulk","target_id":"target"}]}`},
	{name: "scheduler completion", id: "schedule:1", stands: `{"target_id":"target","status":"due"}`, stale: `{"target_id":"target","status":"done","_rev":"REV"}`},
	{name: "scheduler reschedule", id: "schedule:2", stands: `{"target_id":"target","next":1}`, stale: `{"target_id":"target","next":2,"_rev":"REV"}`},
	{name: "job checkpoint", id: "job:1", stands: `{"target_id":"target","checkpoint":1}`, stale: `{"target_id":"target","checkpoint":2,"_rev":"REV"}`},
	{name: "job terminal state", id: "job:2", stands: `{"target_id":"target","state":"running"}`, stale: `{"target_id":"target","state":"failed","_rev":"REV"}`},
}

func TestStaleHolderOfEveryKindOfDocument(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	w.WithPolicy("documents.yaml")
	a := w.StartWithLease("guarded", "target")

	revs := map[string]string{}
	for _, k := range kinds {
		if k.stands == "" {
			continue
		}
		r, err := a.Put(k.id, k.stands)
		require.NoError(t, err, k.name)
		require.Equal(t, http.StatusCreated, r.Code, "%s: %+v", k.name, r)
		revs[k.id], _ = r.JSON()["rev"].(string)
	}

	events := a.Events()
	a.Signal(syscall.SIGSTOP)
	b := w.StartWithLease("guarded", "target")
	a.Signal(syscall.SIGCONT)
	harness.WaitForEvent(t, events, "lease_lost")

	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			method, path := k.method, k.path
			if method == "" {
				method, path = http.MethodPut, "/"+k.id
			}
			rev := revs[k.id]

			r := harness.SendThrough(a, method, strings.ReplaceAll(path, "REV", rev), strings.ReplaceAll(k.stale, "REV", rev), "Destination", k.id)
			assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
			assert.Equal(t, "lease_lost", r.Header.Get("Fencerider-Code"), "%+v", r)
			assert.Equal(t, "forbidden", r.JSON()["error"], "%+v", r)
			want := http.StatusOK
			if k.stands == "" {
				want = http.StatusNotFound
			}
			if got := w.Direct(http.MethodGet, "/"+k.id, "", want); k.stands != "" && got.JSON()["_rev"] != rev {
				t.Errorf("stored %s", got.Body)
			}

			// The successor may do the same write.
			r = harness.SendThrough(b, method, strings.ReplaceAll(path, "REV", rev), strings.ReplaceAll(strings.ReplaceAll(k.stale, "REV", rev), "stale", "successor"), "Destination", k.id)
			if r.Code != http.StatusCreated && r.Code != http.StatusOK {
				t.Fatalf("successor: %+v", r)
			}
			if method == http.MethodDelete {
				w.Direct(http.MethodGet, "/"+k.id, "", http.StatusNotFound)
				return
			}
			if got := w.Direct(http.MethodGet, "/"+k.id, "", http.StatusOK); harness.StampToken(got) != 2 {
				t.Errorf("stored %s", got.Body)
			}
		})
	}

	// Reads need no lease.
	for _, path := range []string{"/target:1", "/result:2/page", "/_all_docs?include_docs=true", "/_changes"} {
		if r := harness.SendThrough(a, http.MethodGet, path, ""); r.Code != http.StatusOK {
			t.Errorf("a read after the loss: %+v", r)
		}
	}
	if r := harness.SendThrough(a, http.MethodPost, "/_all_docs", `{"keys":["job:1"]}`); r.Code != http.StatusOK {
		t.Errorf("a read after the loss: %+v", r)
	}

	b.Stop()
	a.Stop()
}

// uploadSize returns the size of an attachment that the sidecar streams. PouchDB Server accepts no
// multipart documents, so there it returns a small size.
func uploadSize() int {
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") == "pouchdb" {
		return 1 << 10
	}
	return 2 << 20
}

func TestStoppedUploadNeverLandsAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	for _, p := range failpoints("couch") {
		if p.syscall {
			// After the last check of the lease, only the revision protects the document from a
			// late upload.
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
			a := w.StartWithLease("guarded", "target")
			events := a.Events()
			first, err := a.Put("shared", `{"by":"a0"}`)
			require.NoError(t, err)
			require.Equal(t, http.StatusCreated, first.Code, "%+v", first)
			rev, _ := first.JSON()["rev"].(string)

			a.ArmFailpoint(p.name)
			body := strings.Repeat("upload", uploadSize()/6)
			uploaded := harness.Async(t, func() harness.Response { return harness.SendThrough(a, http.MethodPut, "/shared/page?rev="+rev, body) })
			a.WaitForFailpoint(p.name)
			a.Signal(syscall.SIGSTOP)

			b := w.StartWithLease("guarded", "target")
			r, err := b.Put("y", `{"by":"b1"}`)
			require.NoError(t, err)
			require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
			now := w.Direct(http.MethodGet, "/shared", "", http.StatusOK)
			landed := harness.StampToken(now) == 1 && strings.Contains(now.Body, `"page"`)
			if arrived := p.name == "couch.after-effect"; arrived && !landed {
				t.Errorf("an upload that had arrived is not there: %s", now.Body)
			}
			if !p.accepted && landed {
				t.Errorf("an upload that was not accepted is there: %s", now.Body)
			}

			next, _ := now.JSON()["_rev"].(string)
			r = harness.SendThrough(b, http.MethodPut, "/shared/page?rev="+next, "successor")
			require.Equal(t, http.StatusCreated, r.Code, "%+v", r)

			a.ReleaseFailpoint(p.name)
			a.Signal(syscall.SIGCONT)
			harness.WaitForEvent(t, events, "lease_lost")
			answer := uploaded()
			if !p.accepted && (answer.Code != http.StatusForbidden || answer.Header.Get("Fencerider-Code") != "lease_lost") {
				t.Errorf("a lost lease was answered %+v", answer)
			}

			if got := w.Direct(http.MethodGet, "/shared", "", http.StatusOK); harness.StampToken(got) != 2 || got.JSON()["_rev"] != r.JSON()["rev"] {
				t.Errorf("the successor's attachment was overwritten: %s", got.Body)
			}
			if got := w.Direct(http.MethodGet, "/shared/page", "", http.StatusOK); got.Body != "successor" {
				t.Errorf("%d bytes are there", len(got.Body))
			}
			assert.Empty(t, harness.OutOfOrderChanges(w.Changes()))
			a.Stop()
			b.Stop()
		})
	}
}

// TestOnlyDevTakesOverTheDefaultKey checks that "default" is an ordinary target outside of `fencerider dev`.
func TestOnlyDevTakesOverTheDefaultKey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.StartWithLease("guarded", "default").MustPut("doc", `{"by":"default"}`)
	r, err := w.StartWithLease("guarded", "other").Put("doc", fmt.Sprintf(`{"_rev":%q,"by":"other"}`, w.Get("doc")["_rev"]))
	require.NoError(t, err)
	assert.Contains(t, r.Body, "lock_mismatch")
	assert.Equal(t, "default", w.Get("doc")["by"])
}
