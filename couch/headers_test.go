package couch

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// browserHeaders are what lets a page read an answer.
func browserHeaders(r reply) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.header)) {
		if strings.HasPrefix(name, "Access-Control-Allow") {
			b.WriteString(name + ": " + strings.Join(r.header[name], ", ") + "\n")
		}
	}
	return b.String()
}

// withCORS lets pages of one origin use the server.
func withCORS(s *setup) {
	s.config("chttpd", "enable_cors", "true")
	s.config("cors", "origins", "http://app.example")
	s.config("cors", "credentials", "true")
	s.config("cors", "headers", "content-type, authorization")
	s.config("cors", "methods", "GET, PUT, POST, HEAD, DELETE")
}

func TestPreflightsPass(t *testing.T) {
	s := newSetup(t)
	// A web page sends its preflight before it logs in. A lost lease does not matter for it.
	s.leases.Refs = nil
	ask := map[string]string{"Origin": "http://app.example", "Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "content-type", "Authorization": ""}
	paths := []string{"", "/doc", "/_find", "/_bulk_docs", "/_all_docs", "/_bulk_get", "/_revs_diff", "/_design/a/_view/b", "/_design/a/_update/b", "/_design/a/_rewrite/b"}
	for _, path := range paths {
		if r := s.do("OPTIONS", s.url+"/"+s.db+path, "", ask); r.code < 400 || browserHeaders(r) != "" {
			t.Errorf("CORS is off, and %s is answered %d %v", path, r.code, r.header)
		}
	}
	withCORS(s)
	for _, path := range paths {
		direct, through := s.do("OPTIONS", s.direct+"/"+s.db+path, "", ask), s.do("OPTIONS", s.url+"/"+s.db+path, "", ask)
		if direct.code != 204 || s.raw(direct) != s.raw(through) {
			t.Errorf("%s directly:\n%s\nthrough the sidecar:\n%s", path, s.raw(direct), s.raw(through))
		}
	}
}

// TestEveryResponseHasCORSHeaders: without these headers a browser shows "Failed to fetch" in place of the answer.
func TestEveryResponseHasCORSHeaders(t *testing.T) {
	s := newSetup(t)
	withCORS(s)
	page := []string{"Origin", "http://app.example"}
	want := browserHeaders(s.do("GET", s.direct+"/", "", map[string]string{"Origin": "http://app.example"}))
	if want == "" {
		t.Fatal("the server allows nothing")
	}
	check := func(name string, r reply, code int) {
		t.Helper()
		if got := browserHeaders(r); r.code != code || got != want {
			t.Errorf("%s: %d, headers %q, want %d and %q", name, r.code, got, code, want)
		}
	}
	check("a write", s.via("PUT", "/doc", `{}`, page...), 201)
	check("a conflict", s.via("PUT", "/doc", `{}`, page...), 409)
	check("a bulk", s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"doc"}]}`, page...), 201)
	check("a body that is no JSON", s.via("PUT", "/doc", `{`, page...), 400)
	check("a request that is not fenced", s.via("POST", "/_purge", `{}`, page...), 403)
	s.leases.Refs = nil
	check("a lost lease", s.via("PUT", "/doc", `{}`, page...), 403)
	if r := s.via("PUT", "/doc", `{}`, "Origin", "http://evil.example"); browserHeaders(r) != "" {
		t.Errorf("another origin: %v", r.header)
	}
	s.requireCommitsEnded()
}

// TestEveryResponseRenewsTheSession: CouchDB renews a cookie with any answer when a tenth of its time is over.
func TestEveryResponseRenewsTheSession(t *testing.T) {
	s := newSetup(t)
	s.config("chttpd_auth", "timeout", "10")
	password, _ := s.user.Password()
	login := s.do("POST", s.url+"/_session", "name="+s.user.Username()+"&password="+password, map[string]string{"Content-Type": "application/x-www-form-urlencoded"})
	cookie, _, _ := strings.Cut(login.header.Get("Set-Cookie"), ";")
	session := []string{"Authorization", "", "Cookie", cookie}
	// The cookie has the second in which it was made. CouchDB renews it two seconds later.
	leasetest.Eventually(t, "the server renews the cookie", func() bool {
		return s.do("GET", s.direct+"/", "", map[string]string{"Authorization": "", "Cookie": cookie}).header.Get("Set-Cookie") != ""
	})
	s.must(s.do("PUT", s.direct+"/"+s.db+"/old", `{}`, nil), 201)
	for name, r := range map[string]reply{
		"a bulk":                       s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"a"}]}`, session...), 201),
		"a bulk of conflicts":          s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"old"}]}`, session...), 201),
		"a write":                      s.must(s.via("PUT", "/b", `{}`, session...), 201),
		"a conflict":                   s.must(s.via("PUT", "/old", `{}`, session...), 409),
		"a request that is not fenced": s.must(s.via("POST", "/_purge", `{}`, session...), 403),
	} {
		if got := r.header.Values("Set-Cookie"); len(got) != 1 || !strings.HasPrefix(got[0], "AuthSession=") {
			t.Errorf("%s: cookies %q", name, got)
		}
	}
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	}
	r := s.via("PUT", "/c", `{}`, session...)
	assert.Equal(t, http.StatusServiceUnavailable, r.code, "%v", r.header)
	assert.NotEmpty(t, r.header.Get("Set-Cookie"), "%v", r.header)
	s.requireCommitsEnded()
}

func TestLocationNamesTheServerAsTheWorkerKnowsIt(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for i, tc := range []struct {
		header []string
		want   string
	}{
		{nil, s.url},
		{[]string{"X-Forwarded-Host", "db.example", "X-Forwarded-Proto", "https"}, "https://db.example"},
		{[]string{"X-Forwarded-Ssl", "on"}, strings.Replace(s.url, "http:", "https:", 1)},
	} {
		id := string(rune('a' + i))
		r := s.must(s.via("PUT", "/"+id, `{}`, tc.header...), 201)
		assert.Equal(t, tc.want+"/"+s.db+"/"+id, r.header.Get("Location"), "%v", tc.header)
	}
}
