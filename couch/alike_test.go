package couch

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// TestPlusSignMeansWhatCouchDBTakesItFor: CouchDB has a setting for plus signs in paths.
func TestPlusSignMeansWhatCouchDBTakesItFor(t *testing.T) {
	s := newSetup(t)
	for _, literal := range []bool{false, true} {
		first, second := "a b", "c d"
		if literal {
			s.config("chttpd", "decode_plus_to_space", "false")
			first, second = "a+b", "c+d"
		}
		if got := s.must(s.via("PUT", "/a+b", `{}`), 201).member("id"); got != first {
			t.Errorf("literal %v: written to %q", literal, got)
		}
		if got := s.must(s.via("COPY", "/a+b", "", "Destination", "c+d"), 201).member("id"); got != second {
			t.Errorf("literal %v: copied to %q", literal, got)
		}
		if got := s.must(s.via("GET", "/c+d", ""), 200).member("_id"); got != second {
			t.Errorf("literal %v: read %q", literal, got)
		}
		s.requireCommitsEnded()
	}
}

func TestPlusSignInTheNameOfANewDatabase(t *testing.T) {
	s := newSetup(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {unmatched: pass}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	s.must(s.via("PUT", "+b", ""), 400)
	s.config("chttpd", "decode_plus_to_space", "false")
	s.must(s.via("PUT", "+b", ""), 201)
	s.must(s.stored("%2Bb"), 200)
	s.must(s.via("DELETE", "+b", ""), 200)
}

// TestRevisionsThatClientsMadeUp: replication can bring revisions with any hash into the database.
func TestRevisionsThatClientsMadeUp(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.must(s.via("PUT", "/doc", `{}`), 201)
	for _, rev := range []string{"1-xyz", "1-" + strings.Repeat("z", 32), "1-" + strings.Repeat("z", 16), "1-A%20b", "x-1", "1"} {
		for _, ask := range [][2]string{{"PUT", `{}`}, {"DELETE", ""}} {
			direct, through := s.do(ask[0], s.direct+"/"+s.db+"/doc?rev="+rev, ask[1], nil), s.via(ask[0], "/doc?rev="+rev, ask[1])
			if direct.code != through.code || direct.body != through.body {
				t.Errorf("%s %s: directly %d %s, through the sidecar %d %s", ask[0], rev, direct.code, direct.body, through.code, through.body)
			}
		}
	}
	r := s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"doc","_rev":"1-xyz"},{"_id":"other"}]}`), 201)
	assert.True(t, strings.HasPrefix(r.body, `[{"id":"doc","error":"conflict"`), "%q has the wrong beginning", r.body)
	assert.Contains(t, r.body, `{"ok":true,"id":"other"`)
	// An existing revision of this kind can be replaced.
	s.must(s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", `{"new_edits":false,"docs":[{"_id":"made","_rev":"1-Some Body"}]}`, nil), 201)
	s.must(s.via("PUT", "/made", `{"_rev":"1-Some Body"}`), 201)
	s.requireCommitsEnded()
}

// TestFormIsTakenFromAPageOfTheServer: the page knows the sidecar as the server.
func TestFormIsTakenFromAPageOfTheServer(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {rules: [{database: '*', fence: off}]}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	const form = "--x\r\nContent-Disposition: form-data; name=\"_doc\"\r\n\r\n{\"n\":1}\r\n--x--\r\n"
	for referer, code := range map[string]int{s.url + "/page": 201, "http://evil.example/page": 400, "http://" + s.up.Host + ".evil.example/": 400} {
		r := s.via("POST", "/doc"+string(rune('a'+code%7)), form, "Content-Type", "multipart/form-data; boundary=x", "Referer", referer)
		assert.Equal(t, code, r.code, "%s: %s", referer, r.body)
	}
}

// TestMethodsThatTheServerDoesNotHave: CouchDB itself answers which methods it has.
func TestMethodsThatTheServerDoesNotHave(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for _, path := range []string{"/_uuids", "/_all_dbs", "/_up"} {
		for _, method := range []string{"POST", "PUT", "DELETE"} {
			if want, got := s.do(method, s.direct+path, "", nil), s.do(method, s.url+path, "", nil); s.raw(want) != s.raw(got) {
				t.Errorf("%s %s: directly %s\nthrough the sidecar %s", method, path, s.raw(want), s.raw(got))
			}
		}
	}
}

// TestPrecheckAnswersBeforeARequestIsRead: the login and the database come first.
func TestPrecheckAnswersBeforeARequestIsRead(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	type ask struct{ method, path, body string }
	bad := []ask{{"PUT", "/doc?rev=x", `{}`}, {"PUT", "/doc", `{`}, {"DELETE", "/doc?rev=x", ""}, {"POST", "/_bulk_docs", `{}`}, {"PUT", "/doc/_a", "x"}}
	wrong := as(s.user.Username(), "wrong")
	for _, a := range bad {
		for name, tc := range map[string]struct {
			database string
			header   map[string]string
			code     int
		}{"a wrong password": {s.db, wrong, 401}, "a database that is not there": {"nosuch" + s.db, nil, 404}} {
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

// TestAttachmentsAreRefusedInCouchDBsOrder is about attachments and revisions that are not there.
func TestAttachmentsAreRefusedInCouchDBsOrder(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	first := s.must(s.via("PUT", "/doc", `{"_attachments":{"a":{"data":"eA=="}}}`), 201).member("rev")
	s.must(s.via("PUT", "/doc", `{"_rev":"`+first+`","_attachments":{"b":{"data":"eA=="}}}`), 201)
	alive := s.must(s.via("PUT", "/gone", `{}`), 201).member("rev")
	s.must(s.via("DELETE", "/gone?rev="+alive, ""), 200)
	for _, path := range []string{
		"/never/a", "/never/a?rev=2-" + hashOf("a"), "/doc/a", "/doc/b", "/doc/a?rev=" + first, "/doc/b?rev=" + first, "/doc/a?rev=2-" + hashOf("a"),
		"/doc/a?rev=x", "/gone/a", "/gone/a?rev=" + alive, "/gone/a?rev=2-" + hashOf("a"),
	} {
		direct, through := s.do("DELETE", s.direct+"/"+s.db+path, "", nil), s.via("DELETE", path, "")
		if direct.code < 400 || direct.code != through.code || direct.body != through.body {
			t.Errorf("%s: directly %d %s, through the sidecar %d %s", path, direct.code, direct.body, through.code, through.body)
		}
	}
	s.requireCommitsEnded()
}

// TestIllegalIDsGetCouchDBsError covers ids in the path and in the body.
func TestIllegalIDsGetCouchDBsError(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	type ask struct{ method, path, body string }
	var asks []ask
	for _, path := range []string{"/_other", "/_", "/_design", "/_design%2F", "/_local", "/_local%2F"} {
		asks = append(asks, ask{"PUT", path, `{}`}, ask{"PUT", path + "?batch=ok", `{}`}, ask{"DELETE", path, ""}, ask{"COPY", path, ""})
	}
	asks = append(asks, ask{"PUT", "/_other/attachment", "x"}, ask{"DELETE", "/_other/attachment", ""})
	for _, id := range []string{`"_other"`, `"_design"`, `"_design/"`, `"_local/"`, `""`, `5`, `null`} {
		asks = append(asks, ask{"POST", "", `{"_id":` + id + `}`}, ask{"POST", "/_bulk_docs", `{"docs":[{"_id":"good"},{"_id":` + id + `}]}`})
	}
	for _, a := range asks {
		direct := s.do(a.method, s.direct+"/"+s.db+a.path, a.body, map[string]string{"Destination": "copy"})
		through := s.via(a.method, a.path, a.body, "Destination", "copy")
		if direct.code < 400 || direct.code != through.code || direct.body != through.body {
			t.Errorf("%v: directly %d %s, through the sidecar %d %s", a, direct.code, direct.body, through.code, through.body)
		}
	}
	s.must(s.stored("/good"), 404)
	s.requireCommitsEnded()
}

// TestWriteSucceedsAfterAListThatSendsNothing: CouchDB then closes the connection, or sends a second response.
func TestWriteSucceedsAfterAListThatSendsNothing(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {unmatched: pass, open: [{database: '*', endpoints: [_rewrite]}]}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	s.must(s.via("PUT", "/_design/d", `{"views":{"v":{"map":"function(d){emit(1)}"}},"lists":{"l":"function(){while(getRow());}"},`+
		`"rewrites":[{"from":"r","to":"_list/l/v"}]}`), 201)
	for range 10 {
		for _, path := range []string{"/_design/d/_list/l/v", "/_design/d/_rewrite/r"} {
			s.must(s.via("GET", path, ""), 200)
			s.must(s.via("POST", "", `{}`), 201)
		}
	}
}
