package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
)

// TestCreationInDoubtIsKnownToEverySidecar: the sidecar that has settled the creation has ended, too.
func TestCreationInDoubtIsKnownToEverySidecar(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.holding("guarded", "target")
	a.killedAt("couch.after-begin", func() { _, _ = a.put("doc", `{}`) })
	w.holding("guarded", "target").stop()
	c := w.holding("guarded", "target")
	if r := c.write(http.MethodDelete, fmt.Sprint("/doc?rev=", w.member("doc", "_rev", http.StatusOK)), ""); r.code != http.StatusServiceUnavailable || r.json()["retryable"] != true {
		t.Errorf("%+v", r)
	}
	w.direct(http.MethodGet, "/doc", "", http.StatusOK)
}

// TestQuarantineRetryReplacesTheBarrierOfItsWrite: the worker has a session, so settlement does not know its user.
func TestQuarantineRetryReplacesTheBarrierOfItsWrite(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.direct(http.MethodPut, "/_design/rules", `{"validate_doc_update":"function (n, o, user) { if (!user.name) throw {forbidden: 'log in'}; }"}`, http.StatusCreated)
	rev := w.direct(http.MethodPut, "/doc", `{"v":"old"}`, http.StatusCreated).json()["rev"]
	a := w.holding("guarded", "target")
	password, _ := w.couch.User.Password()
	login, err := http.NewRequest(http.MethodPost, "http://"+a.couch+"/_session", strings.NewReader(fmt.Sprintf(`{"name":%q,"password":%q}`, w.couch.User.Username(), password)))
	if err != nil {
		t.Fatal(err)
	}
	login.Header.Set("Content-Type", "application/json")
	session, err := w.send(login)
	if err != nil {
		t.Fatal(err)
	}
	update, err := http.NewRequest(http.MethodPut, fmt.Sprintf("http://%s/%s/doc?rev=%s", a.couch, w.db, rev), strings.NewReader(`{"v":"new"}`))
	if err != nil {
		t.Fatal(err)
	}
	cookie, _, _ := strings.Cut(session.header.Get("Set-Cookie"), ";")
	update.Header.Set("Cookie", cookie)
	a.killedAt("couch.after-begin", func() { _, _ = w.send(update) })
	w.holding("guarded", "target")
	if got := w.direct(http.MethodGet, "/doc", "", http.StatusOK).json(); got["v"] != "old" || got["_rev"] == rev {
		t.Fatalf("no barrier: %v", got)
	}
	if exit, out := code(w.command(nil, "quarantine", "retry", "--all")); exit != 0 || w.member("doc", "v", http.StatusOK) != "new" {
		t.Errorf("not delivered: %d %s", exit, out)
	}
}

func TestDoctorTellsWhereSettlementCanWrite(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	writers, err := os.ReadFile("../deploy/couchdb/writers.js")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ function, role, state, found, do string }{
		{string(writers), "fencerider", "ok", "can finish", ""},
		{string(writers), "fencerider-reader", "failed", "may not write", "role fencerider"},
		{"function (n, o, user) { if (n.by !== user.name) throw 'no'; }", "fencerider", "warning", "_design/rules", "FENCERIDER_COUCH_LOGIN"},
	} {
		by, _ := w.doctor([]string{"FENCERIDER_COUCHDB_URL=" + couchAnswers(t, map[string]string{
			"/": `{}`, "/results": `{}`, "/_session": fmt.Sprintf(`{"userCtx":{"name":"sidecar","roles":[%q]}}`, c.role),
			"/results/_all_docs": fmt.Sprintf(`{"rows":[{"id":"_design/rules","doc":{"validate_doc_update":%q}}]}`, c.function),
		})}, "--database", "results")
		is(t, by, "couchdb: database results: settlement", c.state, c.found, c.do)
	}
}
