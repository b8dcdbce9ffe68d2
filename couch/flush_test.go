package couch

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
)

// countedListener counts what a server writes to its connections.
type countedListener struct {
	net.Listener
	writes atomic.Int64
}

// Accept implements [net.Listener].
func (l *countedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return countedConn{c, l}, err
}

// countedConn is one of the connections.
type countedConn struct {
	net.Conn
	l *countedListener
}

// Write implements [net.Conn].
func (c countedConn) Write(p []byte) (int, error) {
	c.l.writes.Add(1)
	return c.Conn.Write(p)
}

// TestRowsAreBatchedAndFlushedPromptly: CouchDB sends a list row by row.
func TestRowsAreBatchedAndFlushedPromptly(t *testing.T) {
	const rows = 400
	read := make(chan struct{})
	up := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		row := func(i int) {
			_, _ = fmt.Fprintf(w, "{\"row\":%d,\"text\":%q}\n", i, strings.Repeat("x", 500))
			_ = http.NewResponseController(w).Flush()
		}
		row(0)
		<-read // The worker has the first row before there is another one.
		for i := range rows {
			// CouchDB sends rows with short pauses. Without the pauses all rows would arrive in one
			// piece, and the test would not show that the sidecar gathers them.
			time.Sleep(200 * time.Microsecond)
			row(i + 1)
		}
	}))
	t.Cleanup(up.Close)
	u, err := url.Parse(up.URL)
	require.NoError(t, err)
	h, err := New(withLimits(t, Options{Upstream: clientOf(t, u), Leases: &fencetest.Leases{}, Memos: &fencetest.MemoStore{}, Gate: &fencetest.Gate{}}))
	require.NoError(t, err)
	srv := httptest.NewUnstartedServer(h)
	counted := &countedListener{Listener: srv.Listener}
	srv.Listener = counted
	srv.Start()
	t.Cleanup(srv.Close)
	for _, path := range []string{"/db/_changes", "/db/_changes?feed=continuous"} {
		counted.writes.Store(0)
		res, err := srv.Client().Get(srv.URL + path)
		require.NoError(t, err)
		in := bufio.NewReader(res.Body)
		line, err := in.ReadString('\n')
		require.NoError(t, err, "%q", line)
		require.True(t, strings.HasPrefix(line, `{"row":0,`), "%q has the wrong beginning", line)
		read <- struct{}{}
		rest, err := io.ReadAll(in)
		_ = res.Body.Close()
		if n := strings.Count(string(rest), "\n"); n != rows || err != nil {
			t.Errorf("%s: %d rows, %v", path, n, err)
		}
		if n := counted.writes.Load(); path == "/db/_changes" && n > rows/2 {
			t.Errorf("%d rows took %d writes", rows, n)
		}
	}
}
