package couch

import (
	"bytes"
	"compress/gzip"
	"crypto/md5"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// sortedKeys are the keys of a map in order.
func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// stub is what a document says about an attachment.
type stub struct {
	ContentType string `json:"content_type"`
	Length      int64
	Digest      string
	RevPos      int
	Stub        bool
}

// stubs reads the attachments of a stored document.
func (s *setup) stubs(path string) map[string]stub {
	s.t.Helper()
	var m struct {
		Atts map[string]stub `json:"_attachments"`
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.must(s.stored(path), 200).body), &m))
	return m.Atts
}

// digest is CouchDB's digest of bytes.
func digest(data []byte) string {
	sum := md5.Sum(data)
	return "md5-" + base64.StdEncoding.EncodeToString(sum[:])
}

// randomBytes is data that does not compress, always the same.
func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(b)
	return b
}

func TestAttachmentIsStampedInItsOwnRevision(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1.0,"list":[1,2]}`), 201).member("rev")
	first := s.stampOf("/doc").CommitID
	r := s.must(s.via("PUT", "/doc/dir/a.txt?rev="+rev, "hello", "Content-Type", "text/plain"), 201)
	if r.header.Get("Etag") != "" || !strings.HasSuffix(r.header.Get("Location"), "/"+s.db+"/doc/dir%2Fa.txt") {
		t.Errorf("etag %q location %q", r.header.Get("Etag"), r.header.Get("Location"))
	}
	st := s.stampOf("/doc")
	if st.Token != 5 || st.CommitID == first || st.AcceptedAt == 0 {
		t.Errorf("stamp %+v, first commit %s", st, first)
	}
	if got := s.stored("/doc"); got.member("_rev") != r.member("rev") || !strings.Contains(got.body, `"list":[1,2]`) {
		t.Errorf("stored %s", got.body)
	}
	if got := s.stored("/doc/dir%2Fa.txt"); got.body != "hello" || got.header.Get("Content-Type") != "text/plain" {
		t.Errorf("attachment %q %v", got.body, got.header)
	}
	// A second attachment does not change the first one.
	r = s.must(s.via("PUT", "/doc/b", "\x00\x01", "Content-Type", "", "If-Match", `"`+r.member("rev")+`"`), 201)
	if got := s.stubs("/doc"); len(got) != 2 || got["dir/a.txt"].Length != 5 || got["b"].Length != 2 || s.stored("/doc/dir%2Fa.txt").body != "hello" {
		t.Errorf("stubs %+v", got)
	}
	// The deletion of an attachment is a stamped write, too.
	before := s.stampOf("/doc").CommitID
	r = s.must(s.via("DELETE", "/doc/dir/a.txt?rev="+r.member("rev"), ""), 200)
	assert.Empty(t, r.header.Get("Etag"), "%v", r.header)
	assert.Empty(t, r.header.Get("Location"), "%v", r.header)
	assert.NotEqual(t, before, s.stampOf("/doc").CommitID, "%v", r.header)
	s.must(s.via("DELETE", "/doc/b?rev="+r.member("rev"), ""), 200)
	if got := s.stored("/doc"); strings.Contains(got.body, "_attachments") || !strings.Contains(got.body, `"list":[1,2]`) {
		t.Errorf("stored %s", got.body)
	}
	s.requireCommitsEnded()
}

func TestAttachmentConditions(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	// Without a revision it creates the document.
	rev := s.must(s.via("PUT", "/fresh/a", "x"), 201).member("rev")
	s.must(s.via("PUT", "/fresh/a", "y"), 409)
	r := s.must(s.via("PUT", "/fresh/a?rev=1-00000000000000000000000000000000", "y"), 409)
	assert.Equal(t, "not_found", r.member("error"), r.body)
	assert.Equal(t, "missing_rev", r.member("reason"), r.body)
	s.must(s.via("PUT", "/fresh/a?rev="+rev, "y", "If-Match", "9-abc"), 400)
	s.must(s.via("PUT", "/fresh/_a?rev="+rev, "y"), 400)
	s.must(s.via("DELETE", "/fresh/a", ""), 409)
	s.must(s.via("DELETE", "/fresh/none?rev="+rev, ""), 404)
	s.must(s.via("DELETE", "/none/a", ""), 404)
	s.must(s.via("DELETE", "/none/a?rev="+rev, ""), 409)
	s.must(s.via("PUT", "/fresh/a?rev="+rev, "y", "Content-Encoding", "br"), 415)
	if got := s.stored("/fresh/a"); got.body != "x" {
		t.Errorf("stored %q", got.body)
	}
	next := s.must(s.via("PUT", "/fresh/b?rev="+rev, "z"), 201).member("rev")
	// A revision that is known but not the winner is a conflict.
	r = s.must(s.via("PUT", "/fresh/c?rev="+rev, "z"), 409)
	assert.Equal(t, "conflict", r.member("error"), r.body)
	s.must(s.via("DELETE", "/fresh?rev="+next, ""), 200)
	s.must(s.via("PUT", "/fresh/again", "w"), 201)
	if got := s.stubs("/fresh"); len(got) != 1 {
		t.Errorf("stubs %+v", got)
	}
	s.requireCommitsEnded()
}

func TestAttachmentsOfAStaleLeaseAreRefused(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 7)}
	rev := s.must(s.via("PUT", "/doc/a", "later"), 201).member("rev")
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 6)}
	s.refused(s.via("PUT", "/doc/a?rev="+rev, "stale"), leaseclient.CodeLost)
	s.refused(s.via("DELETE", "/doc/a?rev="+rev, ""), leaseclient.CodeLost)
	s.refused(s.via("COPY", "/doc", "", "Destination", "doc?rev="+rev), leaseclient.CodeLost)
	if got := s.stored("/doc"); got.member("_rev") != rev {
		t.Errorf("stored %s", got.body)
	}
	s.requireCommitsEnded()
}

func TestCopyIsStampedAsItsOwnWrite(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	rev := s.must(s.via("PUT", "/src", `{"n":1,"_attachments":{"a":{"content_type":"text/plain","data":"aGVsbG8="},"b":{"data":"eA=="}}}`), 201).member("rev")
	source := s.stampOf("/src")
	r := s.must(s.via("COPY", "/src", "", "Destination", "dst%20x"), 201)
	assert.Equal(t, "dst x", r.member("id"), "%s %v", r.body, r.header)
	assert.Equal(t, r.header.Get("Etag"), `"`+r.member("rev")+`"`, "%s %v", r.body, r.header)
	assert.True(t, strings.HasSuffix(r.header.Get("Location"), "/"+s.db+"/dst%20x"), "the text has the wrong end: %s %v", r.body, r.header)
	if st := s.stampOf("/dst%20x"); st.CommitID == source.CommitID {
		t.Error("the copy carries the stamp of its source")
	}
	if got := s.stubs("/dst%20x"); len(got) != 2 || got["a"].ContentType != "text/plain" || s.stored("/dst%20x/a").body != "hello" || s.stored("/dst%20x/b").body != "x" {
		t.Errorf("stubs %+v", got)
	}
	s.must(s.via("COPY", "/src", "", "Destination", "dst%20x"), 409)
	s.must(s.via("PUT", "/src", `{"n":2,"_rev":"`+rev+`"}`), 201)
	r = s.must(s.via("COPY", "/src?rev="+rev, "", "Destination", "dst%20x?rev="+r.member("rev")), 201)
	if got := s.stored("/dst%20x"); !strings.Contains(got.body, `"n":1`) || got.member("_rev") != r.member("rev") {
		t.Errorf("stored %s", got.body)
	}
	s.must(s.via("COPY", "/none", "", "Destination", "y"), 404)
	s.must(s.via("COPY", "/src", ""), 400)
	s.must(s.via("COPY", "/src", "", "Destination", "http://x/y"), 400)
	s.must(s.via("COPY", "/src", "", "Destination", "y?rev=zz"), 400)
	s.must(s.via("COPY", "/src", "", "Destination", "_other"), 400)
	s.requireCommitsEnded()
}

// multipartBody is a document with bytes behind it.
func multipartBody(doc string, parts ...string) string {
	b := "preamble\r\n--sep\r\nContent-Type: application/json\r\n\r\n" + doc
	for _, p := range parts {
		b += "\r\n--sep\r\nContent-Type: text/plain\r\n\r\n" + p
	}
	return b + "\r\n--sep--\r\nepilogue"
}

func TestMultipartDocuments(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	const ct = "multipart/related; boundary=sep"
	put := func(path, body string, want int) reply {
		t.Helper()
		return s.must(s.via("PUT", path, body, "Content-Type", ct), want)
	}
	big := string(randomBytes(maxInline + 1))
	follows := func(name string, data string) string {
		return fmt.Sprintf(`"%s":{"follows":true,"content_type":"x/y","length":%d,"digest":"%s"}`, name, len(data), digest([]byte(data)))
	}
	put("/small", multipartBody(`{"v":1,"_attachments":{`+follows("f", "hello")+`}}`, "hello"), 201)
	put("/none", multipartBody(`{"v":1}`), 201)
	rev := put("/big", multipartBody(`{"v":1,"_attachments":{`+follows("f", "hello")+`,`+follows("g", big)+`,`+follows("h", "")+`}}`, "hello", big, "", "surplus"), 201).member("rev")
	for _, id := range []string{"/small", "/none", "/big"} {
		if st := s.stampOf(id); st.Token != 5 || st.LeaseID != "lease_x_5" || st.CommitID == "" {
			t.Errorf("%s: stamp %+v", id, st)
		}
	}
	if got := s.stubs("/big"); len(got) != 3 || got["f"].Digest != digest([]byte("hello")) || got["g"].Digest != digest([]byte(big)) || got["h"].Length != 0 {
		t.Errorf("stubs %+v", got)
	}
	// A stub keeps the stored attachment.
	put("/big?rev="+rev, multipartBody(`{"v":2,"_attachments":{"g":{"stub":true},`+follows("k", big)+`}}`, big), 201)
	if got := s.stubs("/big"); len(got) != 2 || got["g"].RevPos != 1 || got["k"].RevPos != 2 {
		t.Errorf("stubs %+v", got)
	}
	// A long attachment is copied unchanged.
	r := s.must(s.via("COPY", "/big", "", "Destination", "copy"), 201)
	if got := s.stubs("/copy"); len(got) != 2 || got["g"].Digest != digest([]byte(big)) || got["k"].Digest != digest([]byte(big)) {
		t.Errorf("stubs %+v after %s", got, r.body)
	}
	if s.stampOf("/copy").CommitID == s.stampOf("/big").CommitID {
		t.Error("the copy carries the stamp of its source")
	}
	for name, body := range map[string]string{
		"short":      multipartBody(`{"_attachments":{"f":{"follows":true,"length":9}}}`, "hello"),
		"long":       multipartBody(`{"_attachments":{"f":{"follows":true,"length":3}}}`, "hello"),
		"short big":  multipartBody(fmt.Sprintf(`{"_attachments":{"f":{"follows":true,"length":%d}}}`, len(big)+1), big),
		"long big":   multipartBody(fmt.Sprintf(`{"_attachments":{"f":{"follows":true,"length":%d}}}`, len(big)-1), big),
		"absent":     multipartBody(fmt.Sprintf(`{"_attachments":{"f":{"follows":true,"length":%d}}}`, len(big))),
		"no length":  multipartBody(`{"_attachments":{"f":{"follows":true}}}`, "hello"),
		"bad length": multipartBody(`{"_attachments":{"f":{"follows":true,"length":-1}}}`, "hello"),
		"digest":     multipartBody(`{"_attachments":{"f":{"follows":true,"length":5,"digest":"`+digest([]byte("other"))+`"}}}`, "hello"),
		"twice":      multipartBody(`{"_attachments":{"f":{"follows":true,"length":5},"\u0066":{"follows":true,"length":5}}}`, "hello", "hello"),
		"no json":    multipartBody(`{`),
		"cut":        strings.TrimSuffix(multipartBody(fmt.Sprintf(`{"_attachments":{"f":{"follows":true,"length":%d}}}`, len(big)), big), "\r\n--sep--\r\nepilogue"),
		"nothing":    "",
	} {
		r := s.via("PUT", "/bad", body, "Content-Type", ct)
		assert.Equal(t, 400, r.code, "%s: %s", name, r.body)
	}
	s.must(s.via("PUT", "/bad", "--sep\r\n\r\n{}\r\n--sep--", "Content-Type", ct), 415)
	s.must(s.via("PUT", "/bad", multipartBody(`{}`), "Content-Type", "Multipart/Related; boundary=sep"), 400)
	if s.stored("/bad").code != 404 {
		t.Error("a malformed body was stored")
	}
	s.requireCommitsEnded()
}

func TestLostLeaseStopsAStreamBeforeItsLastByte(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
	}
	s.refused(s.via("PUT", "/doc/a", string(randomBytes(maxInline+1))), leaseclient.CodeLost)
	if s.stored("/doc").code != 404 {
		t.Error("the attachment of a lost lease is there")
	}
	s.gate.Refuse, s.gate.Bound = nil, -1
	s.gate.Settle = func(*fence.Accepted) leaseclient.Outcome { return leaseclient.OutcomeRefused }
	r := s.via("PUT", "/doc/a", string(randomBytes(maxInline+1)))
	assert.Equal(t, 503, r.code, r.body)
	assert.Equal(t, "upstream_unavailable", r.header.Get("Fencerider-Code"), r.body)
	if s.stored("/doc").code != 404 {
		t.Error("an attachment that was late is there")
	}
	s.requireCommitsEnded()
}

func TestCompressedAndChunkedAttachments(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	var z bytes.Buffer
	zw := gzip.NewWriter(&z)
	_, _ = zw.Write([]byte(strings.Repeat("hello ", 100)))
	_ = zw.Close()
	s.must(s.via("PUT", "/doc/z", z.String(), "Content-Type", "text/plain", "Content-Encoding", "gzip"), 201)
	got := s.do("GET", s.direct+"/"+s.db+"/doc/z", "", map[string]string{"Accept-Encoding": "gzip"})
	if got.header.Get("Content-Encoding") != "gzip" || got.body != z.String() {
		t.Errorf("encoding %q, %d bytes, want %d", got.header.Get("Content-Encoding"), len(got.body), z.Len())
	}
	// The body does not declare its length.
	for _, n := range []int{10, maxInline + 1} {
		data := randomBytes(n)
		path := fmt.Sprintf("/chunked%d/a", n)
		r, err := http.NewRequest("PUT", s.url+"/"+s.db+path, io.MultiReader(bytes.NewReader(data)))
		require.NoError(t, err)
		if s.user != nil {
			pw, _ := s.user.Password()
			r.SetBasicAuth(s.user.Username(), pw)
		}
		res, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		_ = res.Body.Close()
		if res.StatusCode != 201 {
			t.Fatalf("%d bytes: %d", n, res.StatusCode)
		}
		if got := s.stubs(fmt.Sprintf("/chunked%d", n)); got["a"].Digest != digest(data) {
			t.Errorf("stubs %+v", got)
		}
	}
	s.requireCommitsEnded()
}

// zeroes is an endless body.
type zeroes struct{}

// Read implements [io.Reader].
func (zeroes) Read(p []byte) (int, error) { return len(p), nil }

func TestAttachmentIsStreamedWithFlatMemory(t *testing.T) {
	s := setupAt(t, newScriptedCouch(t))
	const size = 64 << 20
	var highest, reads atomic.Uint64
	body := io.LimitReader(readerFunc(func(p []byte) (int, error) {
		if reads.Add(1)%64 == 0 {
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			highest.Store(max(highest.Load(), m.HeapInuse))
		}
		return zeroes{}.Read(p)
	}), size)
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	r, err := http.NewRequest("PUT", s.url+"/"+s.db+"/doc/big", body)
	require.NoError(t, err)
	r.ContentLength = size
	res, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	_ = res.Body.Close()
	if got := s.stubs("/doc"); res.StatusCode != 201 || got["big"].Length != size || s.stampOf("/doc").Token != 5 {
		t.Fatalf("%d, stubs %+v", res.StatusCode, got)
	}
	if grown := int64(highest.Load()) - int64(m.HeapInuse); grown > 24<<20 {
		t.Errorf("the heap grew by %d bytes", grown)
	}
	s.requireCommitsEnded()
}

// readerFunc is a function that reads.
type readerFunc func(p []byte) (int, error)

// Read implements [io.Reader].
func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestAttachmentsOverTheLimitAreRefused(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.MaxAttachment = maxInline + 1 })
	big := string(randomBytes(maxInline + 2))
	if r := s.via("PUT", "/doc/a", big); r.code != 413 {
		t.Errorf("an attachment above the limit is answered %d %s", r.code, r.body)
	}
	r, _ := http.NewRequest("PUT", s.url+"/"+s.db+"/doc/a", io.MultiReader(strings.NewReader(big)))
	res, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	_ = res.Body.Close()
	body := multipartBody(fmt.Sprintf(`{"_attachments":{"f":{"follows":true,"length":%d}}}`, len(big)), big)
	m := s.via("PUT", "/doc", body, "Content-Type", "multipart/related; boundary=sep")
	assert.Equal(t, 413, m.code, m.body)
	if s.stored("/doc").code != 404 {
		t.Error("something was stored")
	}
}

func TestUnfencedUploadHasNoWriteTimeout(t *testing.T) {
	t.Parallel()
	// The timeout bounds the pause between two pieces, which can take seconds on a busy machine.
	s, _ := setupRecording(t, func(o *Options) { o.Timeout = 4 * time.Second })
	s.parsePolicy("  rules:\n    - {database: DB, documents: \"free:*\", fence: off}\n    - {database: DB, identity: {target_id: x}}\n")
	// One piece every 200 ms, for longer than the time limit of a fenced write.
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	const pieces = 25
	left := pieces
	body := readerFunc(func(p []byte) (int, error) {
		if left == 0 {
			return 0, io.EOF
		}
		left--
		<-tick.C
		return copy(p, strings.Repeat(" ", 100)), nil
	})
	for _, id := range []string{"free:1", "fenced"} {
		left = pieces
		r, err := http.NewRequest("PUT", s.url+"/"+s.db+"/"+id, io.MultiReader(body, strings.NewReader(multipartBody(`{}`))))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "multipart/related; boundary=sep")
		res, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		_ = res.Body.Close()
		// The fenced write also arrives slowly and without a long pause.
		assert.Equal(t, 201, res.StatusCode, id)
	}
	if strings.Contains(s.stored("/free:1").body, "fence") || s.stampOf("/fenced").Token != 5 {
		t.Error("stamps")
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
