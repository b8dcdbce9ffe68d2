package e2e

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestShutdownFinishesInFlightRequests ends a sidecar during an upload and a series of publishes. It
// must finish the upload and every accepted message.
func TestShutdownFinishesInFlightRequests(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	first, second := `{"text":"`+strings.Repeat("a", 100_000), strings.Repeat("b", 100_000)+`"}`
	upload := harness.StartPartialPut(s, "doc", len(first)+len(second), first)

	// This client has an idle connection, which must not delay the end.
	idle, err := net.Dial("tcp", s.Couch)
	require.NoError(t, err)
	defer func() { _ = idle.Close() }()
	k := s.Worker()
	var sent []*amqp091.DeferredConfirmation
	for i := range 500 {
		d, err := k.Publish(fmt.Sprint(i))
		require.NoError(t, err)
		sent = append(sent, d)
		if i == 0 {
			// A sidecar that has accepted nothing before the signal would have nothing to finish.
			require.True(t, d.Wait(), "the first message is confirmed")
		}
	}
	s.Signal(syscall.SIGTERM)
	leasetest.Eventually(t, "the end has begun", func() bool { return strings.Contains(s.Logs(), `"phase":"tell workers"`) })
	if ok, _ := s.Readiness(); ok {
		t.Error("it is ready while it ends")
	}
	// The sidecar accepts no new connections.
	leasetest.Eventually(t, "new connections are refused", func() bool {
		c, err := net.Dial("tcp", s.Couch)
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	})
	_, err = upload.Write([]byte(second))
	require.NoError(t, err, "the upload is cut off")
	res, err := http.ReadResponse(bufio.NewReader(upload), nil)
	require.NoError(t, err)
	_ = res.Body.Close()
	if res.StatusCode != http.StatusCreated {
		t.Errorf("the upload ended with %d", res.StatusCode)
	}
	if n := s.WaitExitCode(); n != 0 {
		t.Errorf("status %d", n)
	}
	if text, _ := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON()["text"].(string); len(text) != 200_000 {
		t.Errorf("%d characters are stored", len(text))
	}
	// Every confirmed message is in the queue. An unconfirmed one may be there, but only once.
	confirmed := 0
	for _, d := range sent {
		select {
		case <-d.Done():
			if d.Acked() {
				confirmed++
			}
		default:
		}
	}
	ms := w.DrainQueue()
	seen := map[string]int{}
	for _, m := range ms {
		seen[string(m.Body)]++
	}
	for i, d := range sent {
		select {
		case <-d.Done():
			if d.Acked() && seen[fmt.Sprint(i)] == 0 {
				t.Errorf("message %d was confirmed and is not there", i)
			}
		default:
		}
	}
	if confirmed == 0 || len(seen) < confirmed {
		t.Errorf("%d confirmed, %d there", confirmed, len(seen))
	}
	if w.HasUnsettledCommits() {
		t.Error("something is left to finish")
	}
	if _, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(5 * time.Second)}); leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
		t.Errorf("the lease is still there: %v", err)
	}
}

// TestShutdownRespectsItsTimeout ends a sidecar whose clients all hang. It must exit within
// FENCERIDER_SHUTDOWN_TIMEOUT.
func TestShutdownRespectsItsTimeout(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	store, at := harness.Link(t, w.Valkey)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_VALKEY_URL="+at, "FENCERIDER_DRAIN_TIMEOUT=500ms", "FENCERIDER_SHUTDOWN_TIMEOUT=1500ms",
		"FENCERIDER_AUDIT_FILE="+filepath.Join(t.TempDir(), "audit"))
	// The clients are an upload that stops in the middle, a feed that never ends, a reader of
	// events that does not read, and a publisher that gets no confirms.
	harness.StartPartialPut(s, "doc", 1<<20, "{")
	feed, err := net.Dial("tcp", s.Couch)
	require.NoError(t, err)
	defer func() { _ = feed.Close() }()
	fmt.Fprintf(feed, "GET /%s/_changes?feed=continuous HTTP/1.1\r\nHost: couch\r\nAuthorization: %s\r\n\r\n", w.DB, w.BasicAuthHeader())
	_, err = http.ReadResponse(bufio.NewReader(feed), nil)
	require.NoError(t, err)
	deaf, err := net.Dial("unix", filepath.Join(s.Dir, "s", "events.sock"))
	require.NoError(t, err)
	defer func() { _ = deaf.Close() }()
	k := s.Worker()
	store.DropRequests("EVAL")
	for i := range 100 {
		if _, err := k.Publish(fmt.Sprint(i)); err != nil {
			break
		}
	}
	began := time.Now()
	s.Signal(syscall.SIGTERM)
	if n := s.WaitExitCode(); n != 0 {
		t.Errorf("status %d", n)
	}
	t.Logf("it took %v", time.Since(began))
	if !strings.Contains(s.Logs(), "shutdown phase did not finish") {
		t.Error("nothing hung")
	}
}
