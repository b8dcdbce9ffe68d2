package couch

import (
	"net/http"
	"testing"

	"github.com/starintel/fencerider/fence/login"
	"github.com/starintel/fencerider/leaseclient"
)

func TestLoginOfTheSidecarIsTheOnlyOneThatReachesCouchDB(t *testing.T) {
	t.Parallel()
	for session, want := range map[string]string{
		`{"info":{"authentication_handlers":["cookie","default"]}}`: "boss",
		`{"info":{"authentication_handlers":["proxy","default"]}}`:  "",
		`{"error":"gateway"}`: "",
	} {
		d := newDoubtSetup(t, false, func(o *Options) { o.Login = login.New("") })
		d.before = func(r *http.Request) *http.Response {
			if r.URL.Path == sessionPath {
				return gatewayAnswer(200, session)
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

func TestLoginInAHeaderOfAnyNameReachesCouchDB(t *testing.T) {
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
