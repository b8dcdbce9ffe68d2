package couch

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// TestClientGeneratedRevisions: replication can bring revisions with any hash into the database.
func TestClientGeneratedRevisions(t *testing.T) {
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

func TestCreationCostsAtMostTwoRequests(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	var requests atomic.Int32
	d.before = func(r *http.Request) *http.Response {
		if !strings.HasSuffix(r.URL.Path, "/_shards") { // asked by time, not for each write
			requests.Add(1)
		}
		return nil
	}
	costs := func(want int32, method, path, body string, header ...string) string {
		t.Helper()
		requests.Store(0)
		r := d.must(d.via(method, path, body, header...), 201)
		if got := requests.Load(); got != want {
			t.Errorf("%s %s costs %d requests, want %d", method, path, got, want)
		}
		return r.member("rev")
	}
	costs(2, "PUT", "/a", `{}`)
	costs(2, "POST", "/_bulk_docs", `{"docs":[{"_id":"b"},{"_id":"c"}]}`)
	d.must(d.via("GET", "/d", ""), 404)
	d.must(d.via("DELETE", "/d?rev="+costs(1, "PUT", "/d", `{}`), ""), 200)
	// A tombstone has a stamp, which must be read.
	d.must(d.via("GET", "/d", ""), 404)
	costs(2, "PUT", "/d", `{}`)
	// The roles of another login are asked for once.
	login := d.member("worker")
	d.must(d.via("GET", "/e", ""), 404)
	costs(3, "PUT", "/e", `{}`, login...)
	costs(2, "PUT", "/f", `{}`, login...)
}

func TestCreationCountsTowardsTheLimitOfItsPartition(t *testing.T) {
	s := newSetup(t)
	s.must(s.do("DELETE", s.direct+"/"+s.db, "", nil), 200)
	// For a moment after a deletion, CouchDB can refuse to create a database of the same name.
	s.db += "-partitioned"
	s.must(s.do("PUT", s.direct+"/"+s.db+"?partitioned=true&q=1", "", nil), 201)
	s.must(s.via("PUT", "/full:1", `{"text":"`+strings.Repeat("x", 4000)+`"}`), 201)
	s.config("couchdb", "max_partition_size", "2000")
	s.must(s.via("PUT", "/full:2", `{}`), 403)
	s.requireCommitsEnded()
}
