package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestCreationInDoubtIsKnownToEverySidecar: the sidecar that has settled the creation has ended, too.
func TestCreationInDoubtIsKnownToEverySidecar(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target")
	killedAt(a, "couch.after-begin", func() { _, _ = a.Put("doc", `{}`) })
	w.StartWithLease("guarded", "target").Stop()
	c := w.StartWithLease("guarded", "target")
	r := harness.SendThrough(c, http.MethodDelete, fmt.Sprint("/doc?rev=", documentField(w, "doc", "_rev", http.StatusOK)), "")
	assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
	assert.Equal(t, true, r.JSON()["retryable"], "%+v", r)
	w.Direct(http.MethodGet, "/doc", "", http.StatusOK)
}

// TestQuarantineRetryReplacesTheBarrierOfItsWrite: the worker has a session, so settlement does not know its user.
func TestQuarantineRetryReplacesTheBarrierOfItsWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Direct(http.MethodPut, "/_design/rules", `{"validate_doc_update":"function (n, o, user) { if (!user.name) throw {forbidden: 'log in'}; }"}`, http.StatusCreated)
	rev := w.Direct(http.MethodPut, "/doc", `{"v":"old"}`, http.StatusCreated).JSON()["rev"]
	a := w.StartWithLease("guarded", "target")
	password, _ := w.Couch.User.Password()
	login, err := http.NewRequest(http.MethodPost, "http://"+a.Couch+"/_session", strings.NewReader(fmt.Sprintf(`{"name":%q,"password":%q}`, w.Couch.User.Username(), password)))
	require.NoError(t, err)
	login.Header.Set("Content-Type", "application/json")
	session, err := w.Send(login)
	require.NoError(t, err)
	update, err := http.NewRequest(http.MethodPut, fmt.Sprintf("http://%s/%s/doc?rev=%s", a.Couch, w.DB, rev), strings.NewReader(`{"v":"new"}`))
	require.NoError(t, err)
	cookie, _, _ := strings.Cut(session.Header.Get("Set-Cookie"), ";")
	update.Header.Set("Cookie", cookie)
	killedAt(a, "couch.after-begin", func() { _, _ = w.Send(update) })
	w.StartWithLease("guarded", "target")
	if got := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON(); got["v"] != "old" || got["_rev"] == rev {
		t.Fatalf("no barrier: %v", got)
	}
	if exit, out := harness.ExitCode(w.Command(nil, "quarantine", "retry", "--all")); exit != 0 || documentField(w, "doc", "v", http.StatusOK) != "new" {
		t.Errorf("not delivered: %d %s", exit, out)
	}
}

func TestDoctorTellsWhereSettlementCanWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	writers, err := os.ReadFile("deploy/couchdb/writers.js")
	require.NoError(t, err)
	for _, c := range []struct{ function, role, state, found, do string }{
		{string(writers), "fencerider", "ok", "can finish", ""},
		{string(writers), "fencerider-reader", "failed", "cannot write", "role fencerider"},
		{"function (n, o, user) { if (n.by !== user.name) throw 'no'; }", "fencerider", "warning", "_design/rules", "FENCERIDER_COUCH_LOGIN"},
	} {
		by, _ := harness.Doctor(w, []string{"FENCERIDER_COUCHDB_URL=" + harness.FakeCouchDB(t, map[string]string{
			"/": `{}`, "/results": `{}`, "/_session": fmt.Sprintf(`{"userCtx":{"name":"sidecar","roles":[%q]}}`, c.role),
			"/results/_all_docs": fmt.Sprintf(`{"rows":[{"id":"_design/rules","doc":{"validate_doc_update":%q}}]}`, c.function),
		})}, "--database", "results")
		harness.AssertFinding(t, by, "couchdb: database results: settlement", c.state, c.found, c.do)
	}
}
