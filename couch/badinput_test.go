package couch

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// recordingCouch is a scripted CouchDB that records the requests it gets.
type recordingCouch struct {
	scriptedCouch
	mu       sync.Mutex
	requests []string
	headers  []http.Header
}

// ServeHTTP implements [http.Handler].
func (c *recordingCouch) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	c.requests = append(c.requests, r.Method+" "+r.RequestURI)
	c.headers = append(c.headers, r.Header.Clone())
	c.mu.Unlock()
	c.scriptedCouch.ServeHTTP(w, r)
}

// changes lists the requests that were not reads.
func (c *recordingCouch) changes() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	for _, r := range c.requests {
		if !strings.HasPrefix(r, "GET ") && !strings.HasPrefix(r, "HEAD ") && !strings.HasSuffix(r, "/_revs_diff") {
			out = append(out, r)
		}
	}
	return out
}

// setupRecording returns a handler in front of a server that records its requests.
func setupRecording(t *testing.T, mod ...func(*Options)) (*setup, *recordingCouch) {
	t.Helper()
	c := &recordingCouch{scriptedCouch: scriptedCouch{docs: make(map[string]*scriptedDoc)}}
	srv := httptest.NewServer(c)
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	s := setupAt(t, u, mod...)
	c.mu.Lock()
	c.requests, c.headers = nil, nil
	c.mu.Unlock()
	return s, c
}

// sendRaw sends raw bytes to the handler, and reads until the handler closes the connection. cut
// closes the sending side first.
func (s *setup) sendRaw(raw string, cut bool) string {
	s.t.Helper()
	c, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(s.t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = io.WriteString(c, raw)
	if cut {
		_ = c.(*net.TCPConn).CloseWrite()
	}
	b, _ := io.ReadAll(c)
	return string(b)
}

func TestSmuggledRequestsDoNotPassTheFence(t *testing.T) {
	t.Parallel()
	// Each of these requests has another request in its body. A reader that counts lengths
	// differently would take that one for the next request.
	const hidden = "DELETE /db HTTP/1.1\r\nHost: x\r\n\r\n"
	for name, head := range map[string]string{
		"both lengths":        fmt.Sprintf("PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 5+len(hidden)),
		"two lengths":         "PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nContent-Length: 60\r\n\r\n{}",
		"a signed length":     "PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: +2\r\n\r\n{}",
		"a negative length":   "PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n{}",
		"a list of lengths":   "PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: 2, 60\r\n\r\n{}",
		"gzip, chunked":       "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
		"chunked twice":       "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"identity":            "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\n{}",
		"a tab before it":     "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding:\tchunked\r\n\r\n0\r\n\r\n",
		"a space after it":    "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
		"capital letters":     "GET /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: CHUNKED\r\n\r\n0\r\n\r\n",
		"a folded line":       "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
		"a body of a GET":     fmt.Sprintf("GET /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", len(hidden)),
		"bad chunk size":      "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n{}\r\n0\r\n\r\n",
		"a huge chunk size":   "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff1\r\n{}\r\n0\r\n\r\n",
		"chunk extension":     "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\nc\r\n{}\r\n0\r\n\r\n",
		"NUL in a header":     "PUT /db/doc HTTP/1.1\r\nHost: x\r\nX: a\x00b\r\nContent-Length: 2\r\n\r\n{}",
		"NUL in the target":   "PUT /db/d\x00oc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"a space in it":       "PUT /db/d oc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"no colon":            "PUT /db/doc HTTP/1.1\r\nHost: x\r\nnonsense\r\nContent-Length: 2\r\n\r\n{}",
		"HTTP/2 preface":      "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
		"an upgrade":          "PUT /db/doc HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA\r\nContent-Length: 2\r\n\r\n[]",
		"a cut body":          "PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{",
		"a cut chunked body":  "PUT /db/doc HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n1000\r\n",
		"huge headers":        "PUT /db/doc HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("a", 2<<20) + "\r\nContent-Length: 2\r\n\r\n{}",
		"a long target":       "PUT /db/" + strings.Repeat("a", request.MaxTargetBytes) + " HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"many segments":       "PUT " + strings.Repeat("/a", request.MaxSegments+1) + " HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"bad percent code":    "PUT /db/do%zzc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"half a percent code": "PUT /db/doc% HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"bad query":           "PUT /db/doc?rev=%z HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"bad UTF-8":           "PUT /db/%ff HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"no leading slash":    "PUT db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
		"an asterisk":         "OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			s, c := setupRecording(t)
			const last = "GET /db HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
			out := s.sendRaw(head+hidden+last, strings.Contains(name, "cut"))
			for _, r := range c.changes() {
				// Where Go reads exactly one request, that request may reach CouchDB. The hidden
				// request must not.
				if r != "PUT /"+"db/doc" {
					t.Errorf("%q reached the server; the worker was answered %.200q", r, out)
				}
			}
			if len(c.changes()) > 0 && !strings.Contains(out, " 201 ") {
				t.Errorf("a write went through without an answer: %.300q", out)
			}
			for _, line := range strings.Split(out, "\r\n") {
				if strings.HasPrefix(line, "HTTP/1.1 5") && !strings.Contains(line, "501") {
					t.Errorf("answered %.300q", out)
				}
			}
			s.requireCommitsEnded()
		})
	}
}

func TestDatabasesDeletionIsRefusedOnTheSameConnection(t *testing.T) {
	t.Parallel()
	s, c := setupRecording(t)
	out := s.sendRaw("PUT /db/doc HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}DELETE /db HTTP/1.1\r\nHost: x\r\n\r\nPUT /db/doc?rev=%zz HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}GET /db/doc HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", false)
	var got []string
	for _, line := range strings.Split(out, "\r\n") {
		if strings.Contains(line, "HTTP/1.1 ") {
			got = append(got, line[strings.Index(line, "HTTP/1.1 "):])
		}
	}
	if want := "HTTP/1.1 201 Created|HTTP/1.1 403 Forbidden|HTTP/1.1 400 Bad Request|HTTP/1.1 200 OK"; strings.Join(got, "|") != want {
		t.Errorf("answers %q in %s", got, out)
	}
	if ch := c.changes(); len(ch) != 1 {
		t.Errorf("changes %q", ch)
	}
	s.requireCommitsEnded()
}

func TestHeadersThatChooseAnotherPathAreDropped(t *testing.T) {
	t.Parallel()
	s, c := setupRecording(t)
	for _, method := range []string{"GET", "PUT"} {
		body := ""
		if method == "PUT" {
			body = "{}"
		}
		s.via(method, "/doc", body, "X-Forwarded-Host", "evil", "X-CouchDB-Requested-Path", "/db/_bulk_docs", "X-CouchDB-Vhost-Path", "/x",
			"X-HTTP-Method-Override", "DELETE", "X-Fence-Token", "9", "X-Fencerider-Lease", "l", "Idempotency-Key", "k", "Connection", "Authorization, close")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, h := range c.headers {
		for _, name := range []string{"X-Forwarded-Host", "X-Couchdb-Requested-Path", "X-Couchdb-Vhost-Path", "X-Http-Method-Override", "X-Fence-Token", "X-Fencerider-Lease", "Idempotency-Key"} {
			if v := h.Values(name); len(v) > 0 {
				t.Errorf("%s: %s %q reached the server", c.requests[i], name, v)
			}
		}
	}
}

func TestBombsAreBounded(t *testing.T) {
	t.Parallel()
	s, c := setupRecording(t, func(o *Options) { o.MaxBody = 64 << 10 })
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	chunk := make([]byte, 64<<10)
	for range 64 {
		_, _ = w.Write(chunk)
	}
	_ = w.Close()
	bomb := z.String()
	for _, r := range []reply{
		s.via("PUT", "/doc", bomb, "Content-Encoding", "gzip"),
		s.via("POST", "", bomb, "Content-Encoding", "gzip"),
		s.via("POST", "/_bulk_docs", bomb, "Content-Encoding", "gzip"),
		s.via("PUT", "/doc", strings.Repeat(" ", 128<<10)+"{}"),
		s.via("PUT", "/doc", multipartBody(`{"a":"`+strings.Repeat("x", 128<<10)+`"}`), "Content-Type", "multipart/related; boundary=sep"),
	} {
		assert.Equal(t, 413, r.code, r.body)
		assert.Equal(t, "too_large", r.header.Get("Fencerider-Code"), r.body)
	}
	if r := s.via("PUT", "/doc", bomb[:len(bomb)/2], "Content-Encoding", "gzip"); r.code < 400 {
		t.Errorf("half a bomb: %d", r.code)
	}
	var docs strings.Builder
	for range testMaxBulkDocs + 1 {
		docs.WriteString(`{},`)
	}
	assert.Equal(t, 413, s.via("POST", "/_bulk_docs", `{"docs":[`+strings.TrimSuffix(docs.String(), ",")+`]}`).code)
	if ch := c.changes(); len(ch) != 0 {
		t.Errorf("changes %q", ch)
	}
	if len(s.gate.Begun()) != 0 {
		t.Error("something was accepted")
	}
}

func TestStalledStreamReleasesItsWriteSlot(t *testing.T) {
	t.Parallel()
	// The timeout also bounds the write that must succeed, which can take seconds on a busy machine.
	s, c := setupRecording(t, func(o *Options) { o.Timeout = 5 * time.Second; o.MaxWrites = 1 })
	conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(t, err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, "PUT /%s/slow/att HTTP/1.1\r\nHost: x\r\nContent-Length: 10000000\r\n\r\n%s", s.db, randomBytes(1<<20))
	require.NoError(t, err)
	_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	if b, err := io.ReadAll(conn); assert.NoError(t, err, "%s", b) {
		assert.Contains(t, string(b), "408")
	}
	s.must(s.via("PUT", "/doc", `{}`), 201)
	if s.stored("/slow").code != 404 || len(c.changes()) == 0 {
		t.Errorf("changes %q", c.changes())
	}
	s.requireCommitsEnded()
}

func TestWorkerThatHangsUpInAStreamWritesNothing(t *testing.T) {
	t.Parallel()
	s, _ := setupRecording(t)
	conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(t, err)
	_, err = fmt.Fprintf(conn, "PUT /%s/cut/att HTTP/1.1\r\nHost: x\r\nContent-Length: 2000000\r\n\r\n%s", s.db, randomBytes(1999999))
	require.NoError(t, err)
	_ = conn.Close()
	// The refused writes no longer count as writes under way. Nothing was accepted or stored.
	for range testMaxWrites {
		s.must(s.via("PUT", "/doc", `{}`, "Fencerider-Lease", fencetest.Ref("x", 5).LeaseID), 201)
		rev := s.stored("/doc").member("_rev")
		s.must(s.via("DELETE", "/doc?rev="+rev, ""), 200)
	}
	if s.stored("/cut").code != 404 {
		t.Error("half an attachment is there")
	}
	for _, batch := range s.gate.Begun() {
		if strings.HasSuffix(batch[0].Target, "/cut") {
			t.Error("a body that never came whole was accepted")
		}
	}
	if st := s.gate.Abandoned(); len(st) != 0 {
		t.Errorf("abandoned %v", st)
	}
	s.refused(s.via("PUT", "/doc", `{}`, "Fencerider-Lease", "lease_unknown"), leaseclient.CodeLost)
	s.requireCommitsEnded()
}
