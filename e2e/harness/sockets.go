package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// ControlTransport returns an HTTP transport that opens a new connection to the sidecar's control
// socket for each request.
func (s *Sidecar) ControlTransport() *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(s.Dir, "s", "control.sock"))
	}}
}

// Control sends a POST request with a JSON body to the sidecar's control socket.
func (s *Sidecar) Control(path, body string) Response {
	s.World.T.Helper()
	res, err := (&http.Client{Transport: s.ControlTransport(), Timeout: 30 * time.Second}).Post("http://control"+path, "application/json", strings.NewReader(body))
	require.NoError(s.World.T, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(s.World.T, err)
	return Response{res.StatusCode, res.Header, string(b)}
}

// Events connects to the sidecar's event socket, and returns a channel that delivers events until
// the test finishes. It returns only after the first event has arrived, because the caller would
// miss any event emitted before the sidecar accepted the connection.
func (s *Sidecar) Events() <-chan map[string]any {
	s.World.T.Helper()
	events, _ := s.DialEvents()
	return events
}

// DialEvents is like [Sidecar.Events], but also returns the connection, so that the test can send
// lines to the sidecar as a worker would.
func (s *Sidecar) DialEvents() (<-chan map[string]any, net.Conn) {
	s.World.T.Helper()
	c, err := net.Dial("unix", filepath.Join(s.Dir, "s", "events.sock"))
	require.NoError(s.World.T, err)
	s.World.T.Cleanup(func() { _ = c.Close() })
	out := make(chan map[string]any, 1000)
	received := make(chan struct{})
	go func() {
		defer close(out)
		first := sync.OnceFunc(func() { close(received) })
		defer first()
		sc := bufio.NewScanner(c)
		for sc.Scan() {
			var m map[string]any
			if json.Unmarshal(sc.Bytes(), &m) == nil {
				out <- m
				first()
			}
		}
	}()
	<-received
	return out, c
}

// Probe requests path from the sidecar's admin listener, and returns the HTTP status, or 0 if the
// request fails.
func (s *Sidecar) Probe(path string) int {
	s.World.T.Helper()
	r, err := http.NewRequest(http.MethodGet, "http://"+s.Admin+path, nil)
	require.NoError(s.World.T, err)
	a, err := s.World.Send(r)
	if err != nil {
		return 0
	}
	return a.Code
}

// StatusJSON returns the response body of GET /v1/status on the sidecar's control socket.
func (s *Sidecar) StatusJSON(t *testing.T) string {
	t.Helper()
	res, err := (&http.Client{Transport: s.ControlTransport(), Timeout: 20 * time.Second}).Get("http://control/v1/status")
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return string(b)
}

// MustAcquire acquires a lease through the control socket, and returns the lease ID. body is the
// JSON request.
func (s *Sidecar) MustAcquire(body string) string {
	s.World.T.Helper()
	r := s.Control("/v1/leases/acquire", body)
	l, _ := r.JSON()["lease"].(map[string]any)
	id, _ := l["lease_id"].(string)
	require.Equal(s.World.T, http.StatusOK, r.Code, "%+v", r)
	require.NotEmpty(s.World.T, id, "%+v", r)
	return id
}

// RunCommand runs a fencerider command against the sidecar's control socket, and returns the
// command's exit code and output.
func (s *Sidecar) RunCommand(args ...string) (int, string) {
	return ExitCode(s.World.Command([]string{"FENCERIDER_CONTROL_SOCKET=" + filepath.Join(s.Dir, "s", "control.sock")}, args...))
}

// Metric returns the value of the named series on the sidecar's /metrics page, or 0 if the series
// isn't there.
func (s *Sidecar) Metric(name string) float64 {
	s.World.T.Helper()
	r, err := http.NewRequest(http.MethodGet, "http://"+s.Admin+"/metrics", nil)
	require.NoError(s.World.T, err)
	a, err := s.World.Send(r)
	require.NoError(s.World.T, err)
	for line := range strings.Lines(a.Body) {
		if rest, ok := strings.CutPrefix(line, name+" "); ok {
			v, err := strconv.ParseFloat(strings.TrimSpace(rest), 64)
			require.NoError(s.World.T, err)
			return v
		}
	}
	return 0
}
