package api_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// pepper is that of the tests' keys.
var pepper = []byte(strings.Repeat("pepper-marker-", 4))

// sink is an audit sink that can break.
type sink struct {
	mu     sync.Mutex
	lines  []string
	broken bool
}

// diskError is the text of a sink's failure, which nobody outside may see.
const diskError = "no space left on /mnt/audit-volume"

func (s *sink) Name() string { return "memory" }
func (s *sink) Close() error { return nil }

func (s *sink) Write(lines [][]byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.broken {
		return errors.New(diskError)
	}
	for _, l := range lines {
		s.lines = append(s.lines, string(l))
	}
	return nil
}

// set breaks or mends the sink.
func (s *sink) set(broken bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.broken = broken
}

// stored returns the lines that the sink holds.
func (s *sink) stored() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]string(nil), s.lines...)
}

// fakeHeldLeases are the leases of a sidecar as far as the API needs one.
type fakeHeldLeases struct {
	ctx   context.Context
	store leaseclient.Store

	mu      sync.Mutex
	keepers map[string]*leaseclient.Keeper
	ending  bool
	// unsettled is set while earlier leases have unfinished writes.
	unsettled atomic.Bool
}

func (h *fakeHeldLeases) start(a *leaseclient.Acquired, adopted bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.keepers[a.Lease.LeaseID] == nil {
		h.keepers[a.Lease.LeaseID] = leaseclient.StartKeeper(h.ctx, leaseclient.KeeperOptions{Store: h.store, Acquired: a, Adopted: adopted})
	}
}

func (h *fakeHeldLeases) Keep(_ context.Context, a *leaseclient.Acquired, _ api.Liveness) error {
	h.start(a, false)
	if h.unsettled.Load() {
		return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "acquire", RetryAfter: time.Second}
	}
	return nil
}

func (h *fakeHeldLeases) Adopt(a *leaseclient.Adopted) {
	h.start(&leaseclient.Acquired{Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent}, true)
}

func (h *fakeHeldLeases) Find(leaseID string) *leaseclient.Keeper {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.keepers[leaseID]
}

func (h *fakeHeldLeases) Count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := 0
	for _, k := range h.keepers {
		if k.Loss().Reason == "" {
			n++
		}
	}
	return n
}

func (h *fakeHeldLeases) IsResuming(string) bool { return false }

func (h *fakeHeldLeases) ClosedReason() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ending {
		return "the sidecar is shutting down"
	}
	return ""
}

// end makes the sidecar take no new work.
func (h *fakeHeldLeases) end() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ending = true
}

// stop ends all keepers and waits for them.
func (h *fakeHeldLeases) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, k := range h.keepers {
		k.Stop(leaseclient.LossShuttingDown)
		k.Wait()
	}
}

// hookedStore is the real store with one place to stand in its way: before every
// reading of a lease.
type hookedStore struct {
	*valkeystore.Store

	mu      sync.Mutex
	inspect func(ctx context.Context) error

	// draining is set once a request has started to wait for in-flight commits.
	draining atomic.Bool
}

func (h *hookedStore) InFlight(ctx context.Context, id leaseclient.Identity, deadline time.Time) (int, error) {
	h.draining.Store(true)
	return h.Store.InFlight(ctx, id, deadline)
}

func (h *hookedStore) Inspect(ctx context.Context, r leaseclient.InspectRequest) (*leaseclient.Inspected, error) {
	h.mu.Lock()
	f := h.inspect
	h.mu.Unlock()
	if f != nil {
		if err := f(ctx); err != nil {
			return nil, err
		}
	}
	return h.Store.Inspect(ctx, r)
}

// before sets what stands before every reading.
func (h *hookedStore) before(f func(ctx context.Context) error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.inspect = f
}

// settings are what a test may change of a fixture.
type settings struct {
	store valkeystore.Options
	api   api.Options
	// raw leaves the namespace as it is.
	raw bool
	// sinks are further sinks of the audit.
	sinks []audit.Sink
}

// fixture is a server of the API on a namespace of its own, and a view of
// everything that it does.
type fixture struct {
	server   *api.Server
	store    *hookedStore
	admin    valkey.Client
	ns       string
	keys     apikey.File
	keysPath string
	held     *fakeHeldLeases
	sink     *sink
	audit    *audit.Log
	observed *observer.ObservedLogs
	metrics  *proxy.Metrics
	remote   string
	socket   string
	tcp      *http.Client
	unix     *http.Client
	// servers serve over TCP and on the socket.
	servers [2]*httptest.Server

	mu     sync.Mutex
	events []audit.Event
	told   []output
}

// output is one answer, and to whom it was given.
type output struct{ owner, body string }

// newFixture serves the API over TCP and on a socket until the test ends.
func newFixture(t testing.TB, mod ...func(s *settings)) *fixture {
	t.Helper()
	core, logs := observer.New(zap.DebugLevel)
	f := &fixture{observed: logs, sink: &sink{}, metrics: proxy.NewMetrics("test")}
	f.keysPath = filepath.Join(t.TempDir(), "keys.json")
	f.keys = apikey.OpenFile(f.keysPath)
	require.NoError(t, os.WriteFile(f.keysPath, firstKeys(t), 0o600))
	verifier, err := apikey.NewVerifier(f.keys, pepper)
	require.NoError(t, err)
	s := &settings{store: valkeystore.Options{
		URL:       leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"),
		Namespace: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-"),
	}}
	s.api = api.Options{
		Logger: zap.New(core), Keys: verifier, Identity: leaseclient.Identity{TenantID: "tenant-main", ProgramID: "program-a"},
		Local: api.Principal{
			Class: audit.ClassLocal,
			Owner: leaseclient.Owner{PrincipalID: "prn_local", ClientID: "sidecar", CredentialID: "local", InstanceID: "instance_sidecar"},
			Grant: api.LocalGrant(leaseclient.Identity{TenantID: "tenant-main", ProgramID: "program-a"}),
		},
		OnOperation: f.metrics.Operation, Rate: 1e6, Burst: 1e6,
		Deadline: 5 * time.Second, DeadlineCeiling: time.Minute, Concurrency: 256, MaxLeases: 10_000,
	}
	for _, m := range mod {
		m(s)
	}
	f.audit = audit.New(audit.Options{
		Logger: zap.New(core), Sinks: append(s.sinks, f.sink), OnFailed: f.metrics.AuditFailed,
		OnEvent: func(e audit.Event) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.events = append(f.events, e)
		},
	})
	t.Cleanup(func() { _ = f.audit.Close() })
	s.api.Audit = f.audit
	f.ns = s.store.Namespace
	opened, err := valkeystore.Open(s.store)
	require.NoError(t, err, "open")
	t.Cleanup(opened.Close)
	f.store = &hookedStore{Store: opened}
	co, err := valkey.ParseURL(leasetest.Service(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"))
	require.NoError(t, err, "admin url")
	// The client gives a repeated command back to its pool while the writer of the
	// broken connection may still read it.
	co.DisableCache, co.ForceSingleClient, co.DisableRetry = true, true, true
	f.admin, err = valkey.NewClient(co)
	require.NoError(t, err, "admin client")
	t.Cleanup(f.admin.Close)
	if !s.raw {
		_, err := f.store.Init(t.Context(), valkeystore.InitOptions{Shards: 4})
		require.NoError(t, err, "init")
	}

	ctx, cancel := context.WithCancel(context.Background())
	f.held = &fakeHeldLeases{ctx: ctx, store: f.store, keepers: make(map[string]*leaseclient.Keeper)}
	t.Cleanup(func() { f.held.stop(); cancel() })
	notices := &leaseclient.Notices{}
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		_ = notices.Run(ctx, f.store)
	}()
	t.Cleanup(func() { cancel(); <-watched })
	s.api.Store, s.api.Held = f.store, f.held
	if s.api.Waiter == nil {
		s.api.Waiter = leaseclient.NewWaiter(f.store, notices, 0, 0)
	}
	f.server, err = api.New(s.api)
	require.NoError(t, err)
	f.serve(t)
	return f
}

var keysOfNobody struct {
	once sync.Once
	file []byte
}

// firstKeys returns a file of keys that no test uses. It is made once, since the hash of a key takes long.
func firstKeys(t testing.TB) []byte {
	keysOfNobody.once.Do(func() {
		path := filepath.Join(t.TempDir(), "keys.json")
		_, _, err := apikey.OpenFile(path).Create(apikey.Key{PrincipalID: "prn_nobody", ClientID: "client_nobody"}, pepper)
		if err == nil {
			keysOfNobody.file, err = os.ReadFile(path)
		}
		require.NoError(t, err)
	})
	return keysOfNobody.file
}

// serve opens both ways to the API.
func (f *fixture) serve(t testing.TB) {
	t.Helper()
	remote := httptest.NewServer(f.server.Remote())
	t.Cleanup(remote.Close)
	f.servers[0], f.remote = remote, remote.URL
	f.tcp = &http.Client{Transport: &http.Transport{}}
	t.Cleanup(f.tcp.CloseIdleConnections)

	dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a socket is short
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	f.socket = filepath.Join(dir, "control.sock")
	ln, err := net.Listen("unix", f.socket)
	require.NoError(t, err)
	local := httptest.NewUnstartedServer(f.server.Local())
	_ = local.Listener.Close()
	local.Listener = ln
	local.Start()
	f.servers[1] = local
	t.Cleanup(local.Close)
	f.unix = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", f.socket)
	}}}
	t.Cleanup(f.unix.CloseIdleConnections)
}

// eventsOf returns the events of one request.
func (f *fixture) eventsOf(correlation string) []audit.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []audit.Event
	for _, e := range f.events {
		if e.CorrelationID == correlation {
			out = append(out, e)
		}
	}
	return out
}

// raw runs a command as the administrator of the server.
func (f *fixture) raw(t testing.TB, args ...string) valkey.ValkeyResult {
	t.Helper()
	r := f.admin.Do(t.Context(), f.admin.B().Arbitrary(args...).Build())
	err := r.Error()
	if err != nil {
		require.True(t, valkey.IsValkeyNil(err), "valkey.IsValkeyNil(err) is false: %v: %v", args, err)
	}
	return r
}

// dump is everything that the server holds in the namespace, by key.
func (f *fixture) dump(t testing.TB) map[string]string {
	t.Helper()
	out := make(map[string]string)
	for cursor := uint64(0); ; {
		e, err := f.raw(t, "SCAN", itoa(cursor), "MATCH", "{"+f.ns+":*", "COUNT", "1000").AsScanEntry()
		require.NoError(t, err)
		for _, key := range e.Elements {
			out[key] = f.value(t, key)
		}
		if cursor = e.Cursor; cursor == 0 {
			return out
		}
	}
}

// value is what the server holds under a key. It is not what DUMP says: that
// depends on the order in which a table of the server happens to be.
func (f *fixture) value(t testing.TB, key string) string {
	t.Helper()
	kind, err := f.raw(t, "TYPE", key).ToString()
	require.NoError(t, err)
	var v any
	switch kind {
	case "none":
		return ""
	case "hash":
		v, err = f.raw(t, "HGETALL", key).AsStrMap()
	case "string":
		v, err = f.raw(t, "GET", key).ToString()
	case "list":
		v, err = f.raw(t, "LRANGE", key, "0", "-1").AsStrSlice()
	case "zset":
		v, err = f.raw(t, "ZRANGE", key, "0", "-1").AsStrSlice()
	case "stream":
		v, err = f.raw(t, "XRANGE", key, "-", "+").AsXRange()
	default:
		t.Fatalf("%s is a %s, which this test cannot read", key, kind)
	}
	require.NoError(t, err)
	return kind + string(encode(t, v))
}

// unchanged fails unless the namespace holds what it held before.
func (f *fixture) unchanged(t testing.TB, before map[string]string) {
	t.Helper()
	after := f.dump(t)
	for key := range before {
		if _, ok := after[key]; !ok {
			t.Errorf("%s is gone from the store", key)
		}
	}
	for key, v := range after {
		if old, ok := before[key]; !ok {
			t.Errorf("%s is new at the store", key)
		} else if v != old {
			t.Errorf("%s has changed at the store", key)
		}
	}
}

// record reads the lease record that the server holds for an identity; it is
// empty when there is none.
func (f *fixture) record(t testing.TB, id leaseclient.Identity) map[string]string {
	t.Helper()
	digest := strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix)
	for key := range f.dump(t) {
		if strings.HasSuffix(key, ":lease:"+digest) {
			m, err := f.raw(t, "HGETALL", key).AsStrMap()
			require.NoError(t, err)
			return m
		}
	}
	return nil
}

// expire makes a lease run out at the store, as if time had passed.
func (f *fixture) expire(t testing.TB, l *api.Lease) {
	t.Helper()
	digest := strings.TrimPrefix(l.Identity.LockKey(), leaseclient.LockKeyPrefix)
	for key := range f.dump(t) {
		if strings.HasSuffix(key, ":lease:"+digest) {
			for name, at := range map[string]leaseclient.StoreTime{"acquired_at": l.AcquiredAt, "renewed_at": l.RenewedAt, "expires_at": l.ExpiresAt} {
				f.raw(t, "HSET", key, name, itoa(uint64(at.Add(-2*time.Hour))))
			}
			return
		}
	}
	t.Fatal("there is no record to let run out")
}
