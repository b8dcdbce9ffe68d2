package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/fixedtarget"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newStore returns a namespace of its own on the real scripts.
func newStore(t *testing.T) (*valkeystore.Store, *leasetest.Link) {
	t.Helper()
	address, stop := leasetest.ExampleValkey()
	t.Cleanup(stop)
	server, err := url.Parse(address)
	require.NoError(t, err)
	link := leasetest.NewLink(t, server.Host)
	server.Host = link.Addr()
	namespace := "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-")
	s, err := valkeystore.Open(valkeystore.Options{URL: server.String(), Namespace: namespace, TrustHistory: true})
	require.NoError(t, err, "open the store")
	t.Cleanup(s.Close)
	_, err = s.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
	require.NoError(t, err, "create the namespace")
	return s, link
}

func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Minute)}
}

// endLease releases a lease behind the back of the sidecar.
func (r *testSidecar) endLease(t *testing.T, leaseID string) {
	t.Helper()
	in, err := r.store.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: leaseID, Deadline: newCall().Deadline})
	require.NoError(t, err, "inspect the lease")
	l := in.Lease
	_, err = r.store.Release(t.Context(), leaseclient.ReleaseRequest{
		Call: newCall(), Identity: l.Identity, LeaseID: leaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	require.NoError(t, err, "release the lease")
}

// gate is a fence that has nothing to do.
type gate struct{ fencetest.Gate }

func (g *gate) Run(ctx context.Context) error { <-ctx.Done(); return nil }
func (g *gate) Open() int                     { return 0 }
func (g *gate) Blocked() []fence.Blocked      { return nil }
func (g *gate) Drain(context.Context) error   { return nil }

// testSidecar is a sidecar with its store.
type testSidecar struct {
	*Sidecar
	store *valkeystore.Store
	link  *leasetest.Link
	dir   string
	stop  func() error
}

// setup is the options of a sidecar, with the times of its leases.
type setup struct {
	Options
	HeartbeatFirst, Settle, Expiring time.Duration
}

// withLeases returns the options with a manager of leases and a table of jobs.
func (s setup) withLeases() Options {
	o := s.Options
	o.Leases = leases.NewManager(leases.Options{
		Store: o.Waits.WrapStore(o.Store), Settler: o.Gate, State: o.State, Owner: o.Owner, Audit: audit.LeaseRecorder{Log: o.Audit, Owner: o.Owner},
		Pool:  leases.PoolOptions{Wait: 10 * time.Second, Idle: 5 * time.Second, MaxHold: 10 * time.Minute, MaxLifetime: 24 * time.Hour, ReacquirePause: time.Minute},
		Clock: leaseclient.SystemClock(), Logger: o.Logger, Deadline: o.API.Deadline, DrainTimeout: o.DrainTimeout, MaxLeases: o.API.MaxLeases,
		SettleTimeout: s.Settle, ExpiryWarning: s.Expiring, FirstHeartbeat: s.HeartbeatFirst,
	})
	o.Jobs = jobs.New(jobs.Options{Pool: o.Leases, Waiter: o.Owner.InstanceID, JobTimeout: 10 * time.Minute, Logger: o.Logger})
	return o
}

// start runs a sidecar until the test ends.
func start(t *testing.T, mod ...func(*setup)) *testSidecar {
	t.Helper()
	dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a unix socket must be short
	require.NoError(t, err)
	store, link := newStore(t)
	r := &testSidecar{store: store, link: link, dir: filepath.Join(dir, "s")}
	identity := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", ActorName: "a"}
	owner := leaseclient.Owner{PrincipalID: "prn", ClientID: "c", CredentialID: "k", InstanceID: "i"}
	o := setup{HeartbeatFirst: time.Minute, Settle: 15 * time.Second, Options: Options{
		Store: r.store, Gate: &gate{}, Waits: &roster.Waits{}, Owner: owner, Policy: func() *policy.Policy { return nil },
		Couch: tlsEcho{},
		API: api.Options{
			Local: api.Principal{Class: audit.ClassLocal, Owner: owner, Grant: api.LocalGrant(identity)}, Identity: identity,
			Classes: []string{"default"}, Deadline: 5 * time.Second, DeadlineCeiling: time.Minute,
			Rate: 50, Burst: 100, Concurrency: 256, MaxLeases: 10_000,
		},
		Listeners:    Listeners{CouchListen: "127.0.0.1:0", AdminListen: "127.0.0.1:0", SocketDir: r.dir, SocketMode: 0o600},
		DrainTimeout: 10 * time.Second, ShutdownTimeout: 20 * time.Second,
		Audit: audit.New(audit.Options{Logger: zap.NewNop()}), Metrics: NewMetrics("test"), Recent: NewRecent(), Logger: zap.NewNop(), Version: "test",
	}}
	for _, m := range mod {
		m(&o)
	}
	r.Sidecar, err = New(o.withLeases())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		defer r.jobs.Close()
		defer r.leases.Close()
		done <- r.Run(ctx)
	}()
	var once sync.Once
	var result error
	r.stop = func() error {
		once.Do(func() { cancel(); result = <-done })
		return result
	}
	t.Cleanup(func() { _ = r.stop(); _ = os.RemoveAll(dir) })
	select {
	case <-r.Started():
	case err := <-done:
		done <- err
		t.Fatalf("run: %v", err)
	}
	return r
}

// post sends a request to the control socket.
func (r *testSidecar) post(t *testing.T, path, body string, header ...string) (int, map[string]any) {
	t.Helper()
	tr := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", filepath.Join(r.dir, "control.sock"))
	}}
	req, err := http.NewRequest(http.MethodPost, "http://x"+path, strings.NewReader(body))
	require.NoError(t, err)
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	res, err := (&http.Client{Transport: tr}).Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	var m map[string]any
	require.NoError(t, json.Unmarshal(b, &m), "%s", b)
	return res.StatusCode, m
}

// TestObserveModeNeverExitsBecauseOfLease: it is on the way to the stores, which nothing
// may close.
func TestObserveModeNeverExitsBecauseOfLease(t *testing.T) {
	logs, seen := observer.New(zap.DebugLevel)
	var other *leaseclient.Acquired
	r := start(t, func(o *setup) {
		id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "env", ActorName: "a"}.Normalize()
		require.NoError(t, err)
		req := leaseclient.AcquireRequest{Call: leaseclient.Call{RequestID: "other", Deadline: time.Now().Add(time.Minute)}, Identity: id, Owner: o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t"}
		other, err = o.Store.Acquire(t.Context(), req)
		require.NoError(t, err)
		o.Observe, o.Logger = true, zap.New(logs)
		o.Fixed = &fixedtarget.Lease{Request: req, FailOnConflict: true, AcquireTimeout: time.Millisecond, OnLoss: fixedtarget.OnLossExit}
	})
	events := r.reader(t)
	// The second attempt comes after the wait of the fixed target has ended.
	leasetest.Eventually(t, "the sidecar has met the other holder twice", func() bool {
		return seen.FilterMessage("cannot acquire the fixed key's lease yet; retrying").Len() >= 2
	})
	r.endLease(t, other.Lease.LeaseID)
	e := events.next(control.EventAcquired)
	r.leases.Keeper(e.Lease.LeaseID).Stop(leaseclient.LossExpired)
	events.next(control.EventLost)
	e = events.next(control.EventHeartbeat)
	assert.NotEmpty(t, e.At, "%+v", e)
	if err := r.stop(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

// slowRenewals holds renewals of one lease up until it is let go.
type slowRenewals struct {
	leases.Store
	slow string
	let  chan struct{}
}

func (s *slowRenewals) Renew(ctx context.Context, r leaseclient.RenewRequest) (*leaseclient.Renewed, error) {
	if r.LeaseID == s.slow {
		select {
		case <-s.let:
		case <-ctx.Done():
			return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "renew", Err: ctx.Err()}
		}
	}
	return s.Store.Renew(ctx, r)
}

// TestLeasesAreResumedConcurrently: one that takes its time must neither let the others
// run out nor fall out of the state file, should this process be killed as well.
func TestLeasesAreResumedConcurrently(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	file, err := state.Open(path, "ns")
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })
	s := &slowRenewals{let: make(chan struct{})}
	r := start(t, func(o *setup) {
		s.Store = o.Store
		var held []state.Lease
		for _, name := range []string{"slow", "quick"} {
			id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: name, ActorName: "a"}.Normalize()
			require.NoError(t, err)
			a, err := s.Acquire(t.Context(), leaseclient.AcquireRequest{
				Call: leaseclient.Call{RequestID: name, Deadline: time.Now().Add(time.Minute)}, Identity: id, Owner: o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t",
			})
			require.NoError(t, err)
			held = append(held, state.Lease{Identity: id, LeaseID: a.Lease.LeaseID, Token: a.Lease.Token, PrincipalID: o.Owner.PrincipalID, End: leaseclient.SystemClock().Boot() + time.Hour})
		}
		s.slow = held[0].LeaseID
		require.NoError(t, file.Change(map[string]*state.Lease{held[0].LeaseID: &held[0], held[1].LeaseID: &held[1]}, nil))
		o.Store, o.State = s, file
	})
	events := r.reader(t)
	if e := events.next(control.EventSnapshot); len(e.Leases) == 0 {
		e := events.next(control.EventAcquired)
		assert.Equal(t, "quick", e.Lease.Identity.TargetID, "%+v", e.Lease)
	}
	// Whatever is written now must still name both.
	_, _ = r.post(t, "/v1/leases/acquire", `{"target_id":"third"}`)
	leasetest.Eventually(t, "the state file has three leases", func() bool { return len(file.Leases()) == 3 })
	close(s.let)
	leasetest.Eventually(t, "the slow one is taken up", func() bool { return r.leases.Keeper(s.slow) != nil })
}

func TestEnvelopes(t *testing.T) {
	r := start(t)
	code, m := r.post(t, "/v1/leases/acquire", `{"target_id":"X","request_id":"req-1"}`, "X-Correlation-ID", "corr-mine")
	lease, _ := m["lease"].(map[string]any)
	identity, _ := lease["lock_identity"].(map[string]any)
	require.Equal(t, 200, code, "%v", m)
	require.Equal(t, "success", m["status"], "%v", m)
	require.Equal(t, "lease_acquired", m["code"], "%v", m)
	require.Equal(t, "corr-mine", m["correlation_id"], "%v", m)
	require.Equal(t, "x", identity["target_id"], "%v", m)
	require.Equal(t, 1.0, lease["fencing_token"], "%v", m)
	require.Equal(t, "active", lease["state"], "%v", m)
	if lease["lock_key"] == nil || lease["owner_principal_id"] != nil {
		t.Errorf("shows too little for an envelope, or too much: %v", lease)
	}
	code, m = r.post(t, "/v1/leases/acquire", `{"target_id":"x"}`)
	assert.Equal(t, 409, code, "%v", m)
	assert.Equal(t, "error", m["status"], "%v", m)
	assert.Equal(t, "lease_conflict", m["code"], "%v", m)
	assert.Equal(t, true, m["retryable"], "%v", m)
	assert.Positive(t, m["retry_after_ms"], "%v", m)
	assert.NotEmpty(t, m["correlation_id"], "%v", m)
	assert.NotEmpty(t, m["request_id"], "%v", m)
	code, m = r.post(t, "/v1/leases/acquire", `{"target_id":"x","request_id":"req-1"}`)
	assert.Equal(t, 200, code, "%v", m)
	assert.Equal(t, true, m["replayed"], "%v", m)
	assert.Len(t, r.leases.All(), 1, "%v", m)
	code, m = r.post(t, "/v1/leases/release", fmt.Sprintf(`{"lease_id":%q,"fencing_token":9}`, lease["lease_id"]))
	if code != 409 || m["code"] != "lease_lost" {
		t.Errorf("wrong token: %d %v", code, m)
	}
	code, m = r.post(t, "/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, lease["lease_id"]))
	assert.Equal(t, 200, code, "%v", m)
	assert.Equal(t, "lease_released", m["code"], "%v", m)
	r.link.SetDown(true)
	code, m = r.post(t, "/v1/leases/acquire", `{"target_id":"x"}`)
	text := fmt.Sprint(m)
	assert.Equal(t, 503, code, "%v", m)
	assert.NotContains(t, text, "127.0.0.1", "%v", m)
	assert.NotContains(t, text, "dial", "%v", m)
	for _, tc := range []struct {
		body, header string
		code         int
	}{
		{`{"target_id":"x"}`, "text/xml", 415}, {strings.Repeat("x", 64<<10+1), "", 413}, {`{"operation_class":"other","target_id":"x"}`, "", 400},
		{`{}`, "", 400}, {`{"target_id":"x","ttl_ms":-1}`, "", 400}, {`{"metadata":7}`, "", 400},
	} {
		code, m := r.post(t, "/v1/leases/acquire", tc.body, "Content-Type", tc.header)
		assert.Equal(t, tc.code, code, "%.40s: %v", tc.body, m)
		assert.Equal(t, "error", m["status"], "%.40s: %v", tc.body, m)
	}
}

func TestEventsArriveInOrderAndSlowReadersAreDropped(t *testing.T) {
	r := start(t)
	c, err := net.Dial("unix", filepath.Join(r.dir, "events.sock"))
	require.NoError(t, err)
	defer c.Close()
	lines := bufio.NewScanner(c)
	next := func() map[string]any {
		t.Helper()
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
		for lines.Scan() {
			var m map[string]any
			if err := json.Unmarshal(lines.Bytes(), &m); err != nil {
				t.Fatalf("the line %s is no JSON: %v", lines.Text(), err)
			}
			if m["event"] != control.EventHeartbeat {
				return m
			}
		}
		return nil
	}
	e := next()
	require.Equal(t, control.EventSnapshot, e["event"], "%v", e)
	_, m := r.post(t, "/v1/leases/acquire", `{"target_id":"x"}`)
	lease, _ := m["lease"].(map[string]any)
	e = next()
	require.Equal(t, control.EventAcquired, e["event"], "%v", e)
	fmt.Fprintf(c, "nonsense\n{\"ack\":%q}\n", lease["lease_id"])
	// Another owner has it now, as far as the store is concerned.
	id, _ := lease["lease_id"].(string)
	r.endLease(t, id)
	if code, _ := r.post(t, "/v1/leases/renew", fmt.Sprintf(`{"lease_id":%q}`, id)); code != 409 {
		t.Fatalf("renewed: %d", code)
	}
	// The answer to the nonsense and the loss are two things; either may come first.
	e, other := next(), next()
	if e["event"] == control.EventRefused {
		e, other = other, e
	}
	if other["event"] != control.EventRefused {
		t.Errorf("nonsense was answered with %v", other)
	}
	l, _ := e["lease"].(map[string]any)
	require.Equal(t, control.EventLost, e["event"], "%v", e)
	require.Equal(t, "renewal_rejected", e["reason"], "%v", e)
	require.Equal(t, "lease_lost", e["code"], "%v", e)
	require.Equal(t, id, l["lease_id"], "%v", e)
	if _, ok := r.leases.ByID(id); !ok {
		t.Error("a lost lease is not presented any more")
	}

	slow, err := net.Dial("unix", filepath.Join(r.dir, "events.sock"))
	require.NoError(t, err)
	defer slow.Close()
	pad := newEvent(control.EventHeartbeat)
	pad.Reason = leaseclient.LossReason(strings.Repeat("x", 4096))
	for range r.hub.backlog + 20*eventBacklog {
		r.hub.publish(pad)
	}
	if testutil.ToFloat64(r.opts.Metrics.droppedStreams) == 0 {
		t.Error("a reader that never reads was waited for")
	}
	assert.NoError(t, r.stop())
}

func TestSocketFiles(t *testing.T) {
	r := start(t)
	for _, name := range []string{"control.sock", "events.sock"} {
		fi, err := os.Stat(filepath.Join(r.dir, name))
		if err != nil || fi.Mode().Perm() != 0o600 {
			t.Errorf("%s: want mode 0600, got %v: %v", name, fi.Mode(), err)
		}
	}
	if fi, err := os.Stat(r.dir); err != nil || fi.Mode().Perm() != 0o700 {
		t.Errorf("directory: %v", err)
	}
	if _, err := listenUnix(filepath.Join(r.dir, "control.sock"), 0o600); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("a live socket was taken over: %v", err)
	}
	stale := filepath.Join(r.dir, "stale.sock")
	ln, err := net.Listen("unix", stale)
	require.NoError(t, err)
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = ln.Close()
	again, err := listenUnix(stale, 0o600)
	require.NoError(t, err, "a stale socket stands in the way")
	_ = again.Close()
	file := filepath.Join(r.dir, "file")
	require.NoError(t, os.WriteFile(file, []byte("keep"), 0o600))
	if _, err := listenUnix(file, 0o600); err == nil {
		t.Error("a file was replaced")
	}
	if b, _ := os.ReadFile(file); string(b) != "keep" {
		t.Error("the file is gone")
	}
}

func TestHealth(t *testing.T) {
	var mu sync.Mutex
	var down error
	r := start(t, func(o *setup) {
		o.Checks = []Check{{Name: "lease_store", Probe: func(context.Context) error { mu.Lock(); defer mu.Unlock(); return down }}}
		o.Fixed = &fixedtarget.Lease{Request: leaseclient.AcquireRequest{
			Identity: leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "env", ActorName: "a", WorkflowName: "default", OperationClass: "default"},
			Owner:    o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t",
		}}
	})
	get := func(path string) (int, string) {
		t.Helper()
		cl := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		res, err := cl.Get("http://" + r.Addr("admin") + path)
		require.NoError(t, err)
		defer res.Body.Close()
		b, _ := io.ReadAll(res.Body)
		return res.StatusCode, string(b)
	}
	limit := time.Now().Add(10 * time.Second)
	for {
		code, body := get("/readyz")
		if code == 200 {
			break
		}
		if time.Now().After(limit) {
			t.Fatalf("not ready: %s", body)
		}
	}
	mu.Lock()
	down = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Err: fmt.Errorf("dial tcp 10.0.0.1")}
	mu.Unlock()
	code, body := get("/readyz")
	assert.Equal(t, 503, code, body)
	assert.Contains(t, body, "lease_backend_unavailable")
	assert.NotContains(t, body, "10.0.0.1")
	if code, _ := get("/livez"); code != 200 {
		t.Errorf("livez %d", code)
	}
	if code, body := get("/metrics"); code != 200 || !strings.Contains(body, "fencerider_leases_held 1") {
		t.Errorf("metrics %d", code)
	}
}

func TestPassiveIsACheckThatPasses(t *testing.T) {
	// The sidecar's own monitor sets the same gauge, so it is held after its first checks.
	monitorHeld := make(chan struct{})
	r := start(t, func(o *setup) {
		o.CheckFormat = func(ctx context.Context) error {
			close(monitorHeld)
			<-ctx.Done()
			return nil
		}
	})
	<-monitorHeld

	gauge := func() float64 { return testutil.ToFloat64(r.opts.Metrics.checks.WithLabelValues("service")) }
	for _, step := range []struct {
		path string
		want float64
	}{{"/passive", 0}, {"/active", 1}} {
		code, m := r.post(t, step.path, "")
		require.Equal(t, 200, code, "%s: %v", step.path, m)
		r.runChecks(context.Background(), newReadinessLogger(zap.NewNop(), nil))
		if got := gauge(); got != step.want {
			t.Errorf("after %s the check has the value %v", step.path, got)
		}
	}
}

func TestHandlersSeeTLS(t *testing.T) {
	ca := leasetest.NewAuthority(t)
	r := start(t, func(o *setup) {
		o.CouchTLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue("sidecar").Pair}, MinVersion: tls.VersionTLS12}

	})
	cl := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}}
	res, err := cl.Get("https://" + r.Addr("couch"))
	require.NoError(t, err)
	defer res.Body.Close()
	if b, err := io.ReadAll(res.Body); err != nil || string(b) != "true" {
		t.Errorf("the handler saw TLS: %s, error %v", b, err)
	}
	if in := testutil.ToFloat64(r.opts.Metrics.bytes.WithLabelValues("couch", "in")); in < 100 {
		t.Errorf("%v bytes were counted", in)
	}
}

// tlsEcho is a [CouchAdapter] that responds whether a request has come with TLS.
type tlsEcho struct{}

func (tlsEcho) ServeHTTP(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.TLS != nil) }
func (tlsEcho) Shutdown(context.Context) error                   { return nil }
