package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// keepAliveConn is one connection to a sidecar's listener for CouchDB.
type keepAliveConn struct {
	*harness.Sidecar
	conn net.Conn
}

func dialKeepAlive(s *harness.Sidecar) keepAliveConn {
	s.World.T.Helper()
	conn, err := net.Dial("tcp", s.Couch)
	require.NoError(s.World.T, err)
	s.World.T.Cleanup(func() { _ = conn.Close() })
	require.NoError(s.World.T, conn.SetDeadline(time.Now().Add(2*time.Minute)))
	return keepAliveConn{s, conn}
}

// send sends a request for a path in the test's database.
func (c keepAliveConn) send(method, path, body string) {
	c.World.T.Helper()
	r, err := http.NewRequest(method, "http://"+c.Couch+"/"+c.World.DB+path, strings.NewReader(body))
	require.NoError(c.World.T, err)
	c.World.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	require.NoError(c.World.T, r.Write(c.conn))
}

// status reads a whole response.
func (c keepAliveConn) status() int {
	c.World.T.Helper()
	response, err := http.ReadResponse(bufio.NewReader(c.conn), nil)
	require.NoError(c.World.T, err)
	_, err = io.Copy(io.Discard, response.Body)
	require.NoError(c.World.T, err)
	return response.StatusCode
}

func TestSlowWriteWithoutABodyKeepsItsConnection(t *testing.T) {
	t.Parallel()
	for _, slow := range []struct{ name, method, path string }{
		{"deletion", http.MethodDelete, "/x"},
		{"empty attachment", http.MethodPut, "/x/empty"},
	} {
		t.Run(slow.name, func(t *testing.T) {
			t.Parallel()
			const timeout = 3 * time.Second
			j := harness.StartWatchedJob(t, "", "FENCERIDER_WRITE_TIMEOUT="+timeout.String())
			j.MustPut("x", `{"target":"x"}`)
			path := fmt.Sprint(slow.path, "?rev=", j.World.Get("x")["_rev"])
			c := dialKeepAlive(j.Sidecar)

			// A job's write waits for the store beyond its time limit.
			j.StoreLink.SetDown(true)
			c.send(slow.method, path, "")
			require.Equal(t, http.StatusServiceUnavailable, c.status())
			j.StoreLink.SetDown(false)
			j.WaitReady()

			c.send(http.MethodGet, "/_changes?feed=longpoll&since=now&timeout=1500", "") // a quick request can outrun its cancellation
			assert.Equal(t, http.StatusOK, c.status())
		})
	}
}

func TestShutdownReleasesLeasesDespiteOpenReads(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	couch, url := harness.Link(t, w.Couch)
	s := w.StartWithLease("guarded", "x", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_TTL_DEFAULT=30s",
		"FENCERIDER_DRAIN_TIMEOUT=10m", "FENCERIDER_SHUTDOWN_TIMEOUT=10m")
	s.WaitReady()
	events := s.Events()
	open := func(path string) keepAliveConn {
		c, seen := dialKeepAlive(s), couch.Seen(path)
		c.send(http.MethodGet, path, "")
		require.True(t, harness.WaitForSignal(seen), path)
		return c
	}
	open("/_changes?feed=continuous&heartbeat=1000")
	open("/_changes?feed=longpoll&heartbeat=1000&since=now")
	release := couch.HoldReplies()
	defer release()
	slow, poll := open("/_all_docs"), open("/_changes?feed=longpoll&timeout=100")

	s.Signal(syscall.SIGTERM)

	harness.WaitForEvent(t, events, "lease_released")
	release()
	w.WaitForRelease("x")
	assert.Equal(t, http.StatusOK, slow.status(), "the slow read")
	assert.Equal(t, http.StatusOK, poll.status(), "the feed with a short timeout")
	assert.Zero(t, s.WaitExitCode())
}
