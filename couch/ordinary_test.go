package couch

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

func TestCreationCostsAtMostTwoRequests(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	var requests atomic.Int32
	d.before = func(*http.Request) *http.Response { requests.Add(1); return nil }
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

func TestBoundaryNeedsNoQuotes(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for i, boundary := range []string{"ab/c+d==", "----=_Part_0"} {
		body := strings.ReplaceAll("--B\r\nContent-Type: application/json\r\n\r\n"+`{"_attachments":{"a":{"follows":true,"length":2}}}`+"\r\n--B\r\n\r\nhi\r\n--B--", "B", boundary)
		path := fmt.Sprint("/doc", i)
		s.must(s.via("PUT", path, body, "Content-Type", "multipart/related; boundary="+boundary+"; type=application/json"), 201)
		if got := s.stored(path + "/a"); got.body != "hi" {
			t.Errorf("stored %s", got.body)
		}
	}
}

func TestListAndShowFunctionsAnswerOptions(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	const method = `{"f":"function (_, req) { return req.method; }"}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/d", `{"views":{"v":{"map":"function (d) {}"}},"lists":`+method+`,"shows":`+method+`}`, nil), 201)
	for _, path := range []string{"/_design/d/_list/f/v", "/_design/d/_show/f"} {
		assert.Equal(t, "OPTIONS", s.must(s.via("OPTIONS", path, ""), 200).body, path)
	}
}
