package couch

import (
	"testing"
)

// TestPrecheckRespondsBeforeARequestIsRead: the login and the database come first.
func TestPrecheckRespondsBeforeARequestIsRead(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	type ask struct{ method, path, body string }
	bad := []ask{{"PUT", "/doc?rev=x", `{}`}, {"PUT", "/doc", `{`}, {"DELETE", "/doc?rev=x", ""}, {"POST", "/_bulk_docs", `{}`}, {"PUT", "/doc/_a", "x"}}
	for _, a := range bad {
		for name, tc := range map[string]struct {
			database string
			header   map[string]string
			code     int
		}{"a wrong password": {s.db, s.wrongPassword(), 401}, "a database that is not there": {"nosuch" + s.db, nil, 404}} {
			direct, through := s.do(a.method, s.direct+"/"+tc.database+a.path, a.body, tc.header), s.do(a.method, s.url+"/"+tc.database+a.path, a.body, tc.header)
			if through.code != tc.code || through.code != direct.code || through.body != direct.body {
				t.Errorf("%s, %v: directly %d %s, through the sidecar %d %s", name, a, direct.code, direct.body, through.code, through.body)
			}
		}
	}
	// No database has such a name.
	for _, a := range []ask{{"GET", "/_duck", ""}, {"HEAD", "/_duck", ""}, {"POST", "/_duck/_find", `{}`}, {"PUT", "/_duck/doc", `{}`}} {
		direct, through := s.do(a.method, s.direct+a.path, a.body, nil), s.do(a.method, s.url+a.path, a.body, nil)
		if through.code != direct.code || through.body != direct.body {
			t.Errorf("%v: directly %d %s, through the sidecar %d %s", a, direct.code, direct.body, through.code, through.body)
		}
	}
	s.requireCommitsEnded()
}
