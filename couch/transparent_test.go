package couch

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// scripted returns a handler in front of a server that is a single function.
func scripted(t *testing.T, f http.HandlerFunc, mod ...func(*Options)) *setup {
	t.Helper()
	var ready atomic.Bool
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !ready.Load() {
			w.WriteHeader(http.StatusCreated)
			return
		}
		f(w, r)
	}))
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	s := setupAt(t, u, mod...)
	ready.Store(true)
	t.Cleanup(func() { ready.Store(false) })
	return s
}

// boundaryText finds the boundaries that a server makes up.
var boundaryText = regexp.MustCompile(`(?:--|boundary=")[0-9a-zA-Z]{16,}`)

// raw returns an answer without the parts that change from request to request.
func (s *setup) raw(r reply) string {
	var b strings.Builder
	fmt.Fprintln(&b, r.code)
	for _, k := range slices.Sorted(maps.Keys(r.header)) {
		switch k {
		case "Date", "X-Couch-Request-Id", "X-Couchdb-Body-Time", "Connection", "Keep-Alive", "Set-Cookie":
			continue
		}
		fmt.Fprintf(&b, "%s: %s\n", k, strings.Join(r.header[k], ", "))
	}
	text := b.String() + r.body
	text = strings.ReplaceAll(text, s.direct, "http://HOST")
	return boundaryText.ReplaceAllString(strings.ReplaceAll(text, s.url, "http://HOST"), "BOUNDARY")
}

func TestReadsPassByteForByte(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	ddoc := `{"language":"javascript","views":{"v":{"map":"function (doc) { emit(doc.n, null); }","reduce":"_count"}},"filters":{"f":"function (doc) { return doc.n > 2; }"}}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/d", ddoc, nil), 201)
	for i := range 5 {
		s.must(s.via("PUT", fmt.Sprintf("/doc%d", i), fmt.Sprintf(`{"n":%d,"x":1.50,"_attachments":{"a":{"content_type":"application/x","data":"AAECAwQFBgcICQ=="}}}`, i)), 201)
	}
	rev := s.stored("/doc1").member("_rev")
	s.must(s.via("PUT", "/a b+c%2Fd", `{"n":9}`), 201)
	s.must(s.via("DELETE", "/doc4?rev="+s.stored("/doc4").member("_rev"), ""), 200)
	for _, tc := range []struct {
		method, path, body string
		header             []string
	}{
		{"GET", "", "", nil}, {"HEAD", "", "", nil}, {"GET", "/", "", nil}, {"GET", "/doc1", "", nil}, {"HEAD", "/doc1", "", nil}, {"GET", "/doc1?revs=true&conflicts=true", "", nil},
		{"GET", "/doc1?rev=" + rev, "", nil}, {"GET", "/doc1?rev=9-0", "", nil}, {"GET", "/doc1?attachments=true", "", []string{"Accept", "application/json"}},
		{"GET", "/doc1?attachments=true", "", []string{"Accept", "multipart/related"}}, {"GET", "/doc1?open_revs=all", "", []string{"Accept", "application/json"}},
		{"GET", "/doc1?open_revs=all", "", []string{"Accept", "multipart/mixed"}}, {"GET", "/doc1", "", []string{"If-None-Match", `"` + rev + `"`}},
		{"GET", "/doc4", "", nil}, {"GET", "/nothing", "", nil}, {"GET", "/a%20b%2Bc%2fd", "", nil}, {"GET", "//doc1/", "", nil}, {"GET", "/%64oc1", "", nil},
		{"GET", "/doc1/a", "", nil}, {"HEAD", "/doc1/a", "", nil}, {"GET", "/doc1/a", "", []string{"Range", "bytes=2-4"}}, {"GET", "/doc1/a", "", []string{"Range", "bytes=90-"}},
		{"GET", "/doc1/a", "", []string{"Range", "bytes=0-1,4-5"}}, {"GET", "/doc1/none", "", nil},
		{"GET", "/_all_docs?include_docs=true&limit=2;descending=true", "", nil}, {"POST", "/_all_docs", `{"keys":["doc1","none","doc4"]}`, nil}, {"POST", "/_all_docs/queries", `{"queries":[{"limit":1},{"skip":1}]}`, nil},
		{"GET", "/_all_docs?startkey=%22doc1%22&endkey=%22doc2%22", "", nil}, {"GET", "/_design/d/_view/v?reduce=false&key=2", "", nil}, {"GET", "/_design/d/_view/v", "", nil},
		{"POST", "/_design/d/_view/v", `{"keys":[1,2],"reduce":false}`, nil}, {"GET", "/_design/d/_view/none", "", nil}, {"GET", "/_design/d", "", nil},
		{"POST", "/_find", `{"selector":{"n":{"$gt":1}},"fields":["n"]}`, nil}, {"POST", "/_explain", `{"selector":{"n":1}}`, nil}, {"POST", "/_find", `{"selector":`, nil},
		{"POST", "/_bulk_get", `{"docs":[{"id":"doc1"},{"id":"none"}]}`, []string{"Accept", "application/json"}}, {"POST", "/_bulk_get?attachments=true", `{"docs":[{"id":"doc1"}]}`, []string{"Accept", "multipart/mixed"}},
		{"POST", "/_revs_diff", `{"doc1":["` + rev + `","9-0"]}`, nil}, {"POST", "/_missing_revs", `{"doc1":["9-0"]}`, nil}, {"GET", "/_changes?style=all_docs", "", nil},
		{"POST", "/_changes?filter=_doc_ids", `{"doc_ids":["doc1"]}`, nil}, {"GET", "/_changes?filter=d/f", "", nil}, {"GET", "/_security", "", nil}, {"GET", "/_revs_limit", "", nil},
		{"GET", "/_local/none", "", nil}, {"GET", "/_index", "", nil}, {"POST", "/_ensure_full_commit", "", []string{"Content-Type", "application/json"}},
		{"GET", "/doc1?rev=%7a", "", nil}, {"GET", "/doc1", "", []string{"Accept", "text/html"}}, {"GET", "/_design_docs", "", nil},
	} {
		header := map[string]string{"Accept-Encoding": "identity"}
		for i := 0; i+1 < len(tc.header); i += 2 {
			header[tc.header[i]] = tc.header[i+1]
		}
		want := s.raw(s.do(tc.method, s.direct+"/"+s.db+tc.path, tc.body, header))
		got := s.raw(s.do(tc.method, s.url+"/"+s.db+tc.path, tc.body, header))
		if want != got {
			t.Errorf("%s %s %v\ndirectly:\n%.900s\nthrough the sidecar:\n%.900s", tc.method, tc.path, tc.header, want, got)
		}
	}
}

func TestStoredCompressionIsNotUndone(t *testing.T) {
	t.Parallel()
	var z bytes.Buffer
	zw := gzip.NewWriter(&z)
	_, _ = io.WriteString(zw, "hello")
	_ = zw.Close()
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Accept-Encoding"); got != "gzip" {
			t.Errorf("Accept-Encoding %q", got)
		}
		w.Header().Set("Content-Encoding", "gzip")
		_, _ = w.Write(z.Bytes())
	})
	r := s.via("GET", "/doc/a", "", "Accept-Encoding", "gzip")
	if r.body != z.String() || r.header.Get("Content-Encoding") != "gzip" {
		t.Errorf("%v, %d bytes of %d", r.header, len(r.body), z.Len())
	}
}

// open starts a request and returns its running answer.
func (s *setup) open(ctx context.Context, path string) *http.Response {
	s.t.Helper()
	r, err := http.NewRequestWithContext(ctx, "GET", s.url+"/"+s.db+path, nil)
	require.NoError(s.t, err)
	if s.user != nil {
		pw, _ := s.user.Password()
		r.SetBasicAuth(s.user.Username(), pw)
	}
	r.Header.Set("Accept-Encoding", "identity")
	res, err := http.DefaultClient.Do(r)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = res.Body.Close() })
	return res
}

// readUntil reads a running answer up to a text.
func readUntil(t *testing.T, r io.Reader, text string) string {
	t.Helper()
	var got strings.Builder
	buf := make([]byte, 4096)
	for !strings.Contains(got.String(), text) {
		n, err := r.Read(buf)
		got.Write(buf[:n])
		if err != nil && !strings.Contains(got.String(), text) {
			t.Fatalf("%v after %q, waiting for %q", err, got.String(), text)
		}
	}
	return got.String()
}

func TestFeedsAreStreamedWithoutDelay(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	for i, feed := range []string{"continuous", "longpoll", "eventsource"} {
		path := "/_changes?feed=" + feed + "&heartbeat=100&since=now"
		res := s.open(ctx, path)
		if feed != "longpoll" {
			readUntil(t, res.Body, "\n")
		}
		id := fmt.Sprintf("doc%d", i)
		s.must(s.via("PUT", "/"+id, `{}`), 201)
		readUntil(t, res.Body, `"id":"`+id+`"`)
		_ = res.Body.Close()
	}
}

func TestWorkerThatHangsUpEndsTheReadUpstream(t *testing.T) {
	t.Parallel()
	gone := make(chan struct{}, 1)
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
		gone <- struct{}{}
	})
	ctx, cancel := context.WithCancel(t.Context())
	res := s.open(ctx, "/_changes?feed=continuous")
	readUntil(t, res.Body, "\n")
	cancel()
	select {
	case <-gone:
	case <-time.After(30 * time.Second):
		t.Error("the feed runs on without a reader")
	}
}

func TestWorkerAndUpstreamConnectionsAreIndependent(t *testing.T) {
	t.Parallel()
	var served atomic.Int32
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		served.Add(1)
		if r.Header.Get("Connection") != "" || r.Header.Get("Keep-Alive") != "" {
			t.Errorf("the worker's connection speaks upstream: %v", r.Header)
		}
		w.Header().Set("Connection", "close")
		w.Header().Set("Keep-Alive", "timeout=1")
		_, _ = io.WriteString(w, "{}\n")
	})
	c, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	in := bufio.NewReader(c)
	for range 3 {
		_, _ = io.WriteString(c, "GET /db/doc HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\nKeep-Alive: timeout=5\r\n\r\n")
		res, err := http.ReadResponse(in, nil)
		require.NoError(t, err)
		_, _ = io.Copy(io.Discard, res.Body)
		if res.Close || res.Header.Get("Keep-Alive") != "" {
			t.Errorf("the upstream's end of a connection is passed on: %v", res.Header)
		}
	}
	if served.Load() != 3 {
		t.Errorf("served %d", served.Load())
	}
}

func TestHTTP10AndExpectContinueRequests(t *testing.T) {
	t.Parallel()
	s, _ := setupRecording(t)
	put := "PUT /" + s.db + "/doc HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\nConnection: close\r\n\r\n"
	c, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = io.WriteString(c, put)
	in := bufio.NewReader(c)
	line, err := in.ReadString('\n')
	require.NoError(t, err, "%q", line)
	require.Contains(t, line, "100 Continue")
	_, _ = io.WriteString(c, "{}")
	if b, err := io.ReadAll(in); assert.NoError(t, err, "%s", b) {
		assert.Contains(t, string(b), "201 Created")
	}
	out := s.sendRaw("GET /"+s.db+"/doc HTTP/1.0\r\n\r\n", false)
	assert.True(t, strings.HasPrefix(out, "HTTP/1.0 200 "), "%q has the wrong beginning", out)
	assert.NotContains(t, out, "Transfer-Encoding")
	assert.Contains(t, out, `"_id":"doc"`)
	out = s.sendRaw("PUT /"+s.db+"/old HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}", false)
	assert.True(t, strings.HasPrefix(out, "HTTP/1.0 201 "), "%q has the wrong beginning", out)
	if s.stampOf("/doc").Token != 5 || s.stampOf("/old").Token != 5 {
		t.Error("stamps")
	}
	s.requireCommitsEnded()
}

func TestReadIsStreamedWithFlatMemory(t *testing.T) {
	const size = 64 << 20
	const piece = 64 << 10
	s := scripted(t, func(w http.ResponseWriter, _ *http.Request) {
		chunk := make([]byte, piece)
		for range size / piece {
			if _, err := w.Write(chunk); err != nil {
				return
			}
		}
	})
	runtime.GC()
	var before, m runtime.MemStats
	runtime.ReadMemStats(&before)
	res := s.open(t.Context(), "/_all_docs")
	var n int64
	var highest uint64
	chunk := make([]byte, piece)
	for reads := 1; ; reads++ {
		k, err := res.Body.Read(chunk)
		n += int64(k)
		if reads%64 == 0 {
			runtime.ReadMemStats(&m)
			highest = max(highest, m.HeapInuse)
		}
		if err != nil {
			break
		}
	}
	if grown := int64(highest) - int64(before.HeapInuse); n != size || grown > 24<<20 {
		t.Errorf("%d bytes, the heap grew by %d", n, grown)
	}
}

func TestCookiesAndRefreshedSessionsPass(t *testing.T) {
	t.Parallel()
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/_session" || r.Header.Get("Cookie") == "AuthSession=old" {
			w.Header().Add("Set-Cookie", "AuthSession=new; Version=1; Path=/; HttpOnly")
			w.Header().Add("Set-Cookie", "other=1")
		}
		if r.Header.Get("Cookie") == "AuthSession=bad" {
			w.WriteHeader(http.StatusUnauthorized)
			_, _ = io.WriteString(w, `{"error":"unauthorized","reason":"Name or password is incorrect."}`+"\n")
			return
		}
		if r.Method == http.MethodPut {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusCreated)
			_, _ = io.WriteString(w, `{"ok":true,"id":"doc","rev":"1-a"}`+"\n")
			return
		}
		if r.Header.Get("Cookie") != "AuthSession=old" && r.URL.Path != "/_session" {
			t.Errorf("%s %s came without its cookie", r.Method, r.URL)
		}
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"error":"not_found","reason":"missing"}`)
	})
	login := s.do("POST", s.url+"/_session", "name=a&password=b", map[string]string{"Content-Type": "application/x-www-form-urlencoded"})
	write := s.via("PUT", "/doc", `{}`, "Cookie", "AuthSession=old")
	for _, r := range []reply{login, write} {
		if got := r.header.Values("Set-Cookie"); len(got) != 2 || !strings.HasPrefix(got[0], "AuthSession=new") {
			t.Errorf("%d cookies %q", r.code, got)
		}
	}
	r := s.via("PUT", "/doc", `{}`, "Cookie", "AuthSession=bad")
	assert.Equal(t, 401, r.code, r.body)
	assert.Equal(t, "unauthorized", r.member("error"), r.body)
	s.requireCommitsEnded()
}

func TestReadsPassWithoutALease(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.must(s.via("PUT", "/doc", `{"_attachments":{"a":{"content_type":"x/y","data":"eA=="}}}`), 201)
	s.leases.Refs = nil
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	}
	for _, path := range []string{"/doc", "/doc/a", "/_all_docs", "/_changes", ""} {
		s.must(s.via("GET", path, ""), 200)
	}
	s.must(s.via("POST", "/_all_docs", `{"keys":["doc"]}`), 200)
	s.refused(s.via("PUT", "/doc2", `{}`), leaseclient.CodeLost)
}

func TestUpstreamOverIPv6AndUnderAPath(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "[::1]:0")
	require.NoError(t, err)
	c := &scriptedCouch{docs: make(map[string]*scriptedDoc)}
	srv := &http.Server{Handler: http.StripPrefix("/couch", c), ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() { _ = srv.Serve(ln); close(done) }()
	t.Cleanup(func() { _ = srv.Close(); <-done })
	u, err := url.Parse("http://" + ln.Addr().String() + "/couch")
	require.NoError(t, err)
	s := setupAt(t, u)
	r := s.must(s.via("PUT", "/doc/x", "y"), 201)
	assert.Equal(t, uint64(5), s.stampOf("/doc").Token, r.body)
	assert.Equal(t, r.member("rev"), s.stored("/doc").member("_rev"), r.body)
	s.requireCommitsEnded()
}
