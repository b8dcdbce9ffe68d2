package couch

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient"
)

// key returns the header Idempotency-Key.
func key(text string) []string { return []string{"Idempotency-Key", text} }

func TestIdempotencyKeyStaysBoundAfterADeletion(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	long := string(randomBytes(maxInline))
	for name, c := range map[string]struct{ method, path, body string }{
		"creation":      {"PUT", "/ID", `{"v":"CONTENT"}`},
		"long":          {"PUT", "/ID", `{"v":"CONTENT",` + tooLong + `}`},
		"update":        {"PUT", "/ID?rev=REV", `{"v":"CONTENT"}`},
		"bulk":          {"POST", "/_bulk_docs", `{"docs":[{"_id":"ID","v":"CONTENT"}]}`},
		"attachment":    {"PUT", "/ID/a?rev=REV", "CONTENT"},
		"stream":        {"PUT", "/ID/a?rev=REV", long + "CONTENT"},
		"no-attachment": {"DELETE", "/ID/CONTENT?rev=REV", ""},
		"copy":          {"COPY", "/CONTENT", ""},
	} {
		rev, source := "", d.must(d.via("PUT", "/one", `{}`), 201).member("rev")
		if strings.Contains(c.path, "REV") {
			rev = d.must(d.via("PUT", "/"+name, `{"_attachments":{"one":{"data":"eA=="}}}`), 201).member("rev")
		}
		send := func(content string) reply {
			fill := strings.NewReplacer("ID", name, "REV", rev, "CONTENT", content)
			return d.via(c.method, fill.Replace(c.path), fill.Replace(c.body), "Idempotency-Key", "k", "Destination", name)
		}
		first := send("one")
		repeat := func() {
			if again := send("one"); again.code != first.code || again.body != first.body {
				t.Errorf("%s: first %d %s, then %d %s", name, first.code, first.body, again.code, again.body)
			}
			if other := send("two"); !strings.Contains(other.body, "idempotency_conflict") {
				t.Errorf("%s: other content gets %d %s", name, other.code, other.body)
			}
		}
		repeat()
		d.must(d.via("DELETE", "/"+name+"?rev="+d.stored("/"+name).member("_rev"), ""), 200)
		d.must(d.via("DELETE", "/one?rev="+source, ""), 200)
		repeat()
		d.must(d.stored("/"+name), 404)
	}
	d.requireCommitsEnded()
}

func TestIdempotencyKeyRepeatsARefusal(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.installValidation(`function () { throw {forbidden: 'no ' + Math.random()}; }`)
	first := s.must(s.via("PUT", "/doc", `{}`, key("k")...), 403)
	if again := s.must(s.via("PUT", "/doc", `{}`, key("k")...), 403); again.body != first.body {
		t.Errorf("first %s, then %s", first.body, again.body)
	}
}

func TestIdempotencyKeyRetriesAnUnstoredWrite(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	d.guarded(GuardOptions{StampPath: "fence"})
	body := `{"v":"1",` + tooLong + `}`
	d.must(d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/doc", body, key("create")...), 503)
	rev := d.must(d.via("PUT", "/doc", body, key("create")...), 201).member("rev")
	d.arrives(409)
	// Each failed attempt leaves a barrier in the place of the revision that the worker names.
	path, upload := "/doc/a?rev="+rev, string(randomBytes(maxInline+1))
	for range 2 {
		d.must(d.inDoubt(leaseclient.OutcomeRefused, "PUT", path, upload, key("upload")...), 503)
	}
	d.refused(d.via("PUT", path, "?"+upload[:maxInline], key("upload")...), leaseclient.CodeIdempotencyConflict)
	d.must(d.via("PUT", path, upload, key("upload")...), 201)
	d.requireValue("/doc", "1")
	if d.stored("/doc/a").body != upload {
		t.Error("the attachment is not stored")
	}
	d.requireCommitsEnded()
}

// TestIdempotencyKeyOfAnEarlierReleaseIsRecognized: those versions have kept the outcome and no memo.
func TestIdempotencyKeyOfAnEarlierReleaseIsRecognized(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	first := s.must(s.via("PUT", "/doc", `{"v": 1.0}`, key("k")...), 201)
	s.memory.Expire()
	s.refused(s.via("PUT", "/doc", `{"v":2}`, key("k")...), leaseclient.CodeIdempotencyConflict)
	if again := s.must(s.via("PUT", "/doc", `{"v": 1.0}`, key("k")...), 201); again.member("rev") != first.member("rev") {
		t.Errorf("first %s, then %s", first.body, again.body)
	}
}

func TestIdempotencyKeyCoversSeveralRowsOfOneDocument(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.leaf("doc", "1-"+hashOf("f"), "", false, "")
	s.leaf("doc", "1-"+hashOf("0"), "", false, "")
	body := `{"docs":[{"_id":"doc","_rev":"1-` + hashOf("f") + `"},{"_id":"doc","_rev":"1-` + hashOf("0") + `","_deleted":true}]}`
	first, again := s.via("POST", "/_bulk_docs", body, key("k")...), s.via("POST", "/_bulk_docs", body, key("k")...)
	if strings.Count(first.body, `"ok":true`) != 2 || again.body != first.body {
		t.Errorf("first %s, then %s", first.body, again.body)
	}
	s.requireCommitsEnded()
}

func TestIdempotentRequestOvertakenByItsRetry(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	var overtaken atomic.Bool
	d.before = func(*http.Request) *http.Response {
		if !overtaken.Swap(true) {
			d.via("PUT", "/doc", `{}`, key("k")...)
		}
		return nil
	}
	r := d.must(d.via("PUT", "/doc", `{}`, key("k")...), 201)
	assert.Equal(t, r.member("rev"), d.stored("/doc").member("_rev"), r.body)
}

func TestIdempotencyKeyStoresNoLeaseOrAuthRefusal(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	for id, reason := range map[string]string{"/late": "lease_lost: the write has arrived too late", "/expired": "writers_only: this user may read here"} {
		var refused atomic.Bool
		d.before = func(r *http.Request) *http.Response {
			if r.Method == http.MethodPut && !refused.Swap(true) {
				return gatewayResponse(403, `{"error":"forbidden","reason":"`+reason+`"}`)
			}
			return nil
		}
		d.must(d.via("PUT", id, `{"v":"1"}`, key("k")...), 403)
		d.must(d.via("PUT", id, `{"v":"1"}`, key("k")...), 201)
		d.requireValue(id, "1")
	}
}

func TestIdempotencyKeyRepeatsAConflictAfterCompaction(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	d.must(d.via("PUT", "/doc", `{}`), 201)
	read := d.via("GET", "/doc", "").member("_rev")
	for range 2 {
		d.must(d.do("PUT", d.direct+"/"+d.db+"/doc?rev="+d.stored("/doc").member("_rev"), `{}`, nil), 201)
	}
	d.must(d.via("PUT", "/doc?rev="+read, `{}`, key("k")...), 409)
	d.before = func(r *http.Request) *http.Response {
		if r.URL.Query().Has("rev") {
			return gatewayResponse(404, `{"error":"not_found","reason":"missing"}`)
		}
		return nil
	}
	d.must(d.via("PUT", "/doc?rev="+read, `{}`, key("k")...), 409)
}

func TestRetryOfAStoredWriteIsNeverReportedAsUnwritten(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	rev := d.must(d.via("PUT", "/old", `{}`), 201).member("rev")
	for _, c := range [][3]string{{"DELETE", "/old?rev=" + rev}, {"PUT", "/a", `{}`}, {"PUT", "/b/file", "x"}, {"POST", "/_bulk_docs", `{"docs":[{"_id":"c"}]}`}} {
		first := d.via(c[0], c[1], c[2], key("k")...)
		d.down.Store(true)
		if r := d.must(d.via(c[0], c[1], c[2], key("k")...), 503); first.code > 201 || strings.Contains(r.body, "nothing was written") {
			t.Errorf("%s: first %s, then %s", c[1], first.body, r.body)
		}
		d.down.Store(false)
	}
}

func TestIdempotencyKeyRepeatsAMissedQuorumOfARow(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	d.before = func(r *http.Request) *http.Response {
		if !strings.HasSuffix(r.URL.Path, "/_bulk_docs") {
			return nil
		}
		a, err := (&docwrite.Client{Couch: client.Couch{Transport: d.way}}).Send(r)
		if err != nil {
			return gatewayResponse(400, err.Error())
		}
		return gatewayResponse(202, strings.Replace(string(a.Body), "}", `,"accepted":true}`, 1))
	}
	for range 2 {
		r := d.must(d.via("POST", "/_bulk_docs", `{"docs":[{"_id":"a"}]}`, key("k")...), 202)
		assert.Equal(t, 1, strings.Count(r.body, `"accepted":true`), r.body)
	}
}

func TestIdempotencyKeyGeneratesTheSameDocumentID(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	post := func(key string) string {
		return s.must(s.via("POST", "", `{"v":1}`, "Idempotency-Key", key), 201).member("id")
	}
	if first, again, other := post("a"), post("a"), post("b"); again != first || other == first {
		t.Errorf("the ids are %s and %s under one key, and %s under another one", first, again, other)
	}
}

func TestIDsDeriveFromIdempotencyKeyAndScope(t *testing.T) {
	t.Parallel()
	for name, id := range map[string]func(*http.Request, string, string) string{"commit": commitID, "document": idempotentDocumentID} {
		seen := make(map[string]bool)
		// The scope is the lock of a commit, and the database of a document.
		for _, c := range [][3]string{{"k", "scope", "part"}, {"other", "scope", "part"}, {"k", "other", "part"}, {"k", "scope", "other"}} {
			r := &http.Request{Header: http.Header{"Idempotency-Key": {c[0]}}}
			first, again := id(r, c[1], c[2]), id(r, c[1], c[2])
			if again != first || seen[first] {
				t.Errorf("%s ids of %q: %s and %s, beside %v", name, c, first, again, seen)
			}
			seen[first] = true
		}
	}
}

func TestIdempotencyKeyIsReusableAfterGateRefusal(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ method, path, body string }{
		"document": {"PUT", "/doc", `{"v":"CONTENT"}`},
		"bulk":     {"POST", "/_bulk_docs", `{"docs":[{"_id":"doc","v":"CONTENT"}]}`},
		"stream":   {"PUT", "/doc/a", string(randomBytes(maxInline)) + "CONTENT"},
	} {
		s := newSetup(t)
		send := func(content string) reply {
			return s.via(c.method, c.path, strings.Replace(c.body, "CONTENT", content, 1), key("k")...)
		}
		for _, code := range []leaseclient.Code{leaseclient.CodeLost, leaseclient.CodeRateLimited} {
			s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error { return &leaseclient.Error{Code: code} }
			if r := send(string(code)); r.header.Get("Fencerider-Code") != string(code) {
				t.Fatalf("%s: the gate refuses with %s, and the worker is told %s", name, code, r.body)
			}
		}
		s.gate.Refuse = nil
		first := send("next")
		if !strings.Contains(first.body, `"ok":true`) {
			t.Fatalf("%s: the next holder is told %s", name, first.body)
		}
		if again := send("next"); again.body != first.body {
			t.Errorf("%s: the repetition is told %s, and the first request %s", name, again.body, first.body)
		}
		if other := send("lease_lost"); !strings.Contains(other.body, "idempotency_conflict") {
			t.Errorf("%s: the content that was never stored is told %s", name, other.body)
		}
		s.requireCommitsEnded()
	}
}

func TestIdempotencyKeyIsReusableAfterGuardRefusal(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	var refused atomic.Bool
	d.before = func(r *http.Request) *http.Response {
		if r.Method == http.MethodPut && !refused.Swap(true) {
			return gatewayResponse(403, `{"error":"forbidden","reason":"lease_lost: the write has arrived too late"}`)
		}
		return nil
	}
	d.refused(d.via("PUT", "/doc", `{"v":"1"}`, key("k")...), leaseclient.CodeLost)
	d.must(d.via("PUT", "/doc", `{"v":"2"}`, key("k")...), 201)
	d.refused(d.via("PUT", "/doc", `{"v":"1"}`, key("k")...), leaseclient.CodeIdempotencyConflict)
	d.requireValue("/doc", "2")
}

// A retry may reach a sidecar that was built with another version of Go.
func TestDigestEscapesCharactersThatUnicode15Lacks(t *testing.T) {
	t.Parallel()
	x := &documentWrite{Rev: "1-é\U0001FAE9", digestInput: []byte("\xff\U0001FAE9")}
	got, err := x.digest()()
	assert.NoError(t, err)
	assert.Equal(t, fmt.Sprintf("%.16x", sha256.Sum256([]byte(`"1-é\U0001fae9" `+"\xff\U0001FAE9"))), got)
}
