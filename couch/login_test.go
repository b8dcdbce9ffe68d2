package couch

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence/login"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestOnlySidecarCredentialsReachCouchDB(t *testing.T) {
	t.Parallel()
	for session, want := range map[string]string{
		`{"info":{"authentication_handlers":["cookie","default"]}}`: "boss",
		`{"info":{"authentication_handlers":["proxy","default"]}}`:  "",
		`{"error":"gateway"}`: "",
	} {
		d := newDoubtSetup(t, false, func(o *Options) { o.Login = login.New("") })
		d.before = func(r *http.Request) *http.Response {
			if r.URL.Path == sessionPath {
				return gatewayResponse(200, session)
			}
			if got := r.Header.Get("X-Forwarded-User"); got != want {
				t.Errorf("%s: %s %s names the user %q", session, r.Method, r.URL.Path, got)
			}
			return nil
		}
		d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc", `{}`, "X-Forwarded-User", "boss"), 201)
		d.must(d.via("GET", "/doc", "", "X-Forwarded-User", "boss"), 200)
	}
}

func TestCredentialsInAnyHeaderReachCouchDB(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	d.before = func(r *http.Request) *http.Response {
		if r.Header.Get("X-Forwarded-User") != "worker" {
			t.Errorf("%s %s lacks the login", r.Method, r.URL.Path)
		}
		return nil
	}
	rev := d.must(d.via("PUT", "/doc", `{}`, "X-Forwarded-User", "worker"), 201).member("rev")
	d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "DELETE", "/doc", "", "X-Forwarded-User", "worker", "If-Match", rev), 200)
}

func TestRefusalOfTheSidecarsOwnLoginIsAnOutage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		login        *login.Login
		status, want int
		reason       string
	}{
		"a wrong password":          {login.New(""), 401, 503, "Name or password is incorrect."},
		"a lockout":                 {login.New(""), 403, 503, "Account is temporarily locked due to multiple authentication failures"},
		"a missing permission":      {login.New(""), 401, 401, "You are not a server admin. " + strings.Repeat("More text. ", 20)},
		"the worker's own password": {nil, 401, 401, "Name or password is incorrect."},
	} {
		d := newDoubtSetup(t, false, func(o *Options) { o.Login = c.login })
		body := `{"error":"unauthorized","reason":"` + c.reason + `"}`
		d.before = func(r *http.Request) *http.Response {
			res := gatewayResponse(c.status, body)
			res.Request = r
			return res
		}

		for _, r := range [][3]string{
			{"GET", "/doc"}, {"PUT", "/doc", `{}`}, {"POST", "", `{}`}, {"DELETE", "/doc?rev=1-a"}, {"POST", "/_bulk_docs", `{"docs":[{"_id":"a"}]}`},
		} {
			a := d.via(r[0], r[1], r[2], "Content-Type", "application/json")
			assert.Equal(t, c.want, a.code, "%s: %v", name, r)
			if c.want == c.status {
				assert.JSONEq(t, body, string(a.body), "%s: %v", name, r)
			}
		}
	}
}

func TestValidationErrorResemblingAuthFailureReachesTheWorker(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.Login = login.New("") })
	const rules = `{"validate_doc_update":"function (doc) { if (doc.thrown) throw(doc.thrown) }"}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/rules", rules, nil), 201)
	leasetest.AwaitValidation(t, s.db, func() bool {
		return s.do("POST", s.direct+"/"+s.db, `{"thrown":{"forbidden":"no"}}`, nil).code == 403
	})

	for thrown, status := range map[string]int{
		`{"forbidden":"Account is temporarily locked"}`:   403,
		`{"forbidden":"` + client.LockedOut + `"}`:        403,
		`{"forbidden":"` + client.WrongPassword + `"}`:    403,
		`{"unauthorized":"` + client.WrongPassword + `"}`: 401,
	} {
		assert.Equal(t, status, s.via("PUT", "/doc", `{"thrown":`+thrown+`}`).code, thrown)
	}
	s.requireCommitsEnded()
}
