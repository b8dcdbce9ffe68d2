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

// ControlTransport returns a transport to the control socket that opens a connection for each request.
func (s *Sidecar) ControlTransport() *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(s.Dir, "s", "control.sock"))
	}}
}

// Control sends a request to the control socket.
func (s *Sidecar) Control(path, body string) Response {
	s.World.T.Helper()
	res, err := (&http.Client{Transport: s.ControlTransport(), Timeout: 30 * time.Second}).Post("http://control"+path, "application/json", strings.NewReader(body))
	require.NoError(s.World.T, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(s.World.T, err)
	return Response{res.StatusCode, res.Header, string(b)}
}

// Events reads the event socket until the test ends, and returns a channel with the events. It waits
// for the first event, since the sidecar sends nothing to a reader that it has not accepted yet.
func (s *Sidecar) Events() <-chan map[string]any {
	s.World.T.Helper()
	events, _ := s.DialEvents()
	return events
}

// DialEvents returns the events and the connection, on which a worker can send lines.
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

// Probe returns the status of a path of the admin listener, or 0 when nobody answers.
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

// StatusJSON returns the answer of GET /v1/status.
func (s *Sidecar) StatusJSON(t *testing.T) string {
	t.Helper()
	res, err := (&http.Client{Transport: s.ControlTransport(), Timeout: 20 * time.Second}).Get("http://control/v1/status")
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return string(b)
}

// MustAcquire acquires a lease over the control socket and returns its id.
func (s *Sidecar) MustAcquire(body string) string {
	s.World.T.Helper()
	r := s.Control("/v1/leases/acquire", body)
	l, _ := r.JSON()["lease"].(map[string]any)
	id, _ := l["lease_id"].(string)
	require.Equal(s.World.T, http.StatusOK, r.Code, "%+v", r)
	require.NotEmpty(s.World.T, id, "%+v", r)
	return id
}

// RunCommand runs a command against the sidecar's control socket, and returns its exit code and output.
func (s *Sidecar) RunCommand(args ...string) (int, string) {
	return ExitCode(s.World.Command([]string{"FENCERIDER_CONTROL_SOCKET=" + filepath.Join(s.Dir, "s", "control.sock")}, args...))
}

// Metric returns a value from /metrics, or 0 when it is missing.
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
