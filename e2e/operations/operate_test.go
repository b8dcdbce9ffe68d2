package operations

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestPassiveSidecarFinishesItsCurrentWork takes a sidecar out of service and back.
func TestPassiveSidecarFinishesItsCurrentWork(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	events := s.Events()
	n, text := s.RunCommand("passive")
	require.Zero(t, n, text)
	harness.WaitForEvent(t, events, "passive")
	if ok, text := s.Readiness(); ok || !strings.Contains(text, "passive") {
		t.Errorf("ready: %s", text)
	}
	if a := s.Control("/v1/leases/acquire", `{"target_id":"other"}`); a.Code != http.StatusServiceUnavailable || !strings.Contains(a.Body, "passive") {
		t.Errorf("a new lease: %d %s", a.Code, a.Body)
	}
	if a, err := s.Put("doc", `{}`); err != nil || a.Code != http.StatusCreated {
		t.Errorf("a write under the lease that is held: %v %v", a.Code, err)
	}
	s.Worker().MustPublish("while passive")
	if a := s.Control("/v1/leases/renew", `{"lease_id":"`+harness.StatusLease(s)["lease_id"].(string)+`"}`); a.Code != http.StatusOK {
		t.Errorf("a renewal: %d %s", a.Code, a.Body)
	}
	n, text = s.RunCommand("passive", "--off")
	require.Zero(t, n, text)
	harness.WaitForEvent(t, events, "active")
	s.WaitReady()
	if a := s.Control("/v1/leases/acquire", `{"target_id":"other"}`); a.Code != http.StatusOK {
		t.Errorf("a new lease: %d %s", a.Code, a.Body)
	}
	s.Stop()
}

// TestLogLevelChangesAtRunTime also checks the error when no sidecar runs.
func TestLogLevelChangesAtRunTime(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LOG_LEVEL=error")
	n, text := s.RunCommand("log-level")
	assert.Zero(t, n, text)
	assert.Equal(t, "error", strings.TrimSpace(text))
	n, text = s.RunCommand("log-level", "debug")
	assert.Zero(t, n, text)
	assert.Equal(t, "debug", strings.TrimSpace(text))
	n, text = s.RunCommand("log-level", "loud")
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, "debug, info, warn or error")
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	leasetest.Eventually(t, "the log says what happens", func() bool { return strings.Contains(s.Logs(), `"lease ended"`) })
	if strings.Contains(s.Logs(), "lease acquired") {
		t.Error("the log said more than it was asked to")
	}
	n, text = s.RunCommand("quit")
	assert.Zero(t, n, text)
	<-s.Exited
	n, text = s.RunCommand("reload")
	assert.Equal(t, 3, n, text)
	assert.Contains(t, text, "No sidecar is listening at")
}

// TestServiceManagerIsNotified checks the notifications to systemd. The test reads them in its place.
func TestServiceManagerIsNotified(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	path := filepath.Join(t.TempDir(), "n")
	ln, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	require.NoError(t, err)
	defer func() { _ = ln.Close() }()
	told := make(chan string, 100)
	go func() {
		b := make([]byte, 4096)
		for {
			n, err := ln.Read(b)
			if err != nil {
				return
			}
			told <- string(b[:n])
		}
	}()
	says := func(want string) {
		t.Helper()
		leasetest.Eventually(t, "it says "+want, func() bool {
			select {
			case got := <-told:
				return strings.HasPrefix(got, want)
			default:
				return false
			}
		})
	}
	s := w.StartWithLease("guarded", "target", "NOTIFY_SOCKET="+path, "WATCHDOG_USEC=200000")
	says("READY=1")
	says("WATCHDOG=1")
	s.Signal(syscall.SIGHUP)
	says("RELOADING=1\nMONOTONIC_USEC=")
	says("READY=1")
	s.Signal(syscall.SIGTERM)
	says("STOPPING=1")
	<-s.Exited
}

// TestMetricsReflectActivity compares the metrics with the writes that the test has made.
func TestMetricsReflectActivity(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The long TTL keeps renewals away from the revocation. One that overlaps it reports the loss as renewal_rejected.
	s := w.StartWithLease("guarded", "target", "FENCERIDER_TTL_DEFAULT=2m")
	for _, id := range []string{"a", "b"} {
		a, err := s.Put(id, `{}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusCreated, a.Code)
	}
	k := s.Worker()
	k.MustPublish("one")
	k.MustPublish("two")
	k.MustPublish("three")
	is := func(name string, want float64) {
		t.Helper()
		leasetest.Eventually(t, fmt.Sprintf("%s is %v", name, want), func() bool { return s.Metric(name) == want })
	}
	is("fencerider_leases_held", 1)
	is(`fencerider_verdicts_total{adapter="couch",code="accepted"}`, 2)
	is(`fencerider_verdicts_total{adapter="rabbit",code="accepted"}`, 3)
	is(`fencerider_commit_seconds_count{kind="document"}`, 2)
	is(`fencerider_commit_seconds_count{kind="publish"}`, 3)
	is(`fencerider_commits_ended_total{outcome="confirmed"}`, 5)
	is(`fencerider_connections{listener="amqp"}`, 1)
	is("fencerider_commits_open", 0)
	is("fencerider_locks_unfinished", 0)
	is("fencerider_locks_quarantined", 0)
	for _, check := range []string{"lease_store", "registry", "couchdb", "rabbitmq"} {
		is(`fencerider_check_ok{check="`+check+`"}`, 1)
	}
	is(`fencerider_alerts_total{kind="forgotten"}`, 0)
	for _, some := range []string{`fencerider_bytes_total{direction="in",listener="couch"}`, `fencerider_bytes_total{direction="out",listener="amqp"}`, `fencerider_upstream_seconds_count{result="2xx",upstream="couchdb"}`, `fencerider_upstream_seconds_count{result="2xx",upstream="registry"}`, "fencerider_begin_seconds_count", "fencerider_lease_remaining_seconds", "go_goroutines"} {
		if s.Metric(some) == 0 {
			t.Errorf("%s is nothing", some)
		}
	}
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	is(`fencerider_lease_losses_total{reason="revoked"}`, 1)
	is("fencerider_leases_held", 0)
	a, err := s.Put("c", `{}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, a.Code)
	is(`fencerider_verdicts_total{adapter="couch",code="lease_lost"}`, 1)
	s.Stop()
}

// TestTraceOfTheWorkerIsInTheStamp covers W3C Trace Context. The sidecar passes the header on
// unchanged. The stamp has the worker's trace id if the lease has none.
func TestTraceOfTheWorkerIsInTheStamp(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const trace = "4bf92f3577b34da6a3ce929d0e0e4736"
	const parent = "00-" + trace + "-00f067aa0ba902b7-01"
	stamped := func(doc string) any {
		t.Helper()
		stamp, _ := w.Direct(http.MethodGet, "/"+doc, "", http.StatusOK).JSON()["fence"].(map[string]any)
		return stamp["trace_id"]
	}
	write := func(s *harness.Sidecar, doc string) {
		t.Helper()
		a := harness.SendThrough(s, http.MethodPut, "/"+doc, `{}`, "traceparent", parent)
		require.Equal(t, http.StatusCreated, a.Code, "%+v", a)
		k := s.Worker()
		d, err := k.Channel.PublishWithDeferredConfirmWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"traceparent": parent}, Body: []byte(doc)})
		require.NoError(t, err)
		ok, err := d.WaitContext(t.Context())
		require.NoError(t, err)
		require.True(t, ok, "the publish is refused")
	}
	s := w.StartWithLease("guarded", "without")
	write(s, "a")
	if got := stamped("a"); got != trace {
		t.Errorf("stamped with the trace %v", got)
	}
	a, err := s.Put("b", `{}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, a.Code, "%v", a)
	if got, _ := stamped("b").(string); !strings.HasPrefix(got, "trace_") {
		t.Errorf("a write that names no trace is stamped with %q", got)
	}
	s.Stop()
	s = w.StartWithLease("guarded", "with", "FENCERIDER_LEASE_TRACE_ID=run-7")
	write(s, "c")
	if got := stamped("c"); got != "run-7" {
		t.Errorf("stamped with the trace %v", got)
	}
	s.Stop()
	for i, m := range w.DrainQueue() {
		want := []string{trace, "run-7"}[i]
		assert.Equal(t, parent, m.Headers["traceparent"], "%v", m.Headers)
		assert.Equal(t, want, m.Headers[fence.HeaderTrace], "%v", m.Headers)
	}
}

// TestWorkerIsNotifiedBeforeItsLeaseEnds checks that lease_expiring comes before the lease
// reaches its maximum lifetime.
func TestWorkerIsNotifiedBeforeItsLeaseEnds(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The test has 6 s to connect before the event, and 6 s to write after it.
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=6s", "FENCERIDER_LEASE_MAX_LIFETIME=12s", "FENCERIDER_LEASE_EXPIRING=6s")
	events := s.Events()
	e := harness.WaitForEvent(t, events, "lease_expiring")
	ms, _ := e["remaining_ms"].(float64)
	assert.Greater(t, ms, float64(0), "%v", e)
	assert.LessOrEqual(t, ms, float64(6000), "%v", e)
	assert.Equal(t, harness.LeaseIDOfEvent(e), harness.StatusLease(s)["lease_id"], "%v", e)
	if a, err := s.Put("checkpoint", `{}`); err != nil || a.Code != http.StatusCreated {
		t.Errorf("there is no time left: %v %v", a.Code, err)
	}
	e = harness.WaitForEvent(t, events, "lease_lost")
	assert.Equal(t, "max_lifetime", e["reason"], "%v", e)
	if n := strings.Count(s.Logs(), "is about to reach its maximum lifetime"); n != 1 {
		t.Errorf("told %d times", n)
	}
	s.Stop()
}
