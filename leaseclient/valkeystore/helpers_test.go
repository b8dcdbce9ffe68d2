package valkeystore

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(crashEnv); spec != "" {
		crashing(spec)
		return
	}
	// The library looks at a cluster's layout anew after a pause that it sleeps
	// through, a second at most, even when the client has been closed meanwhile.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/valkey-io/valkey-go.(*call).DelayDo.func1"))
}

// ownServers has the URLs of servers by the name of the test that has started them.
var ownServers sync.Map

// serverURL returns the URL of the real server.
func serverURL(t testing.TB, name string) string {
	t.Helper()
	if name == "FENCERIDER_TEST_VALKEY_URL" || name == "FENCERIDER_TEST_VALKEY_ADMIN_URL" {
		for test := t.Name(); test != "."; test = filepath.Dir(test) {
			if u, ok := ownServers.Load(test); ok {
				return u.(string)
			}
		}
	}
	return leasetest.Service(t, name)
}

// fixture is a store on a namespace of its own, and an administrator's view of
// what the server holds.
type fixture struct {
	*Store
	admin valkey.Client
	ns    string
}

// newFixture makes a namespace.
func newFixture(t testing.TB, mod ...func(*Options)) *fixture {
	t.Helper()
	f := rawFixture(t, mod...)
	_, err := f.Init(t.Context(), InitOptions{Shards: 4})
	require.NoError(t, err, "init")
	// Tests make leases older than they are. What is older than the namespace is
	// void, so it is made old enough.
	for shard := range 4 {
		f.raw(t, "HSET", f.keys.marker(shard), "generation", "1000")
	}
	f.invalidateLayout(nil)
	return f
}

// withRegistry gives a store a registry of its own on the real server. It comes
// behind what changes the namespace.
func withRegistry(t testing.TB) func(*Options) {
	t.Helper()
	u, err := url.Parse(serverURL(t, "FENCERIDER_TEST_COUCHDB_URL"))
	require.NoError(t, err)
	return func(o *Options) {
		r, err := registry.Open(registry.Options{Couch: client.New(u, client.Options{}), Database: "fencerider-registry-tests", Namespace: o.Namespace})
		require.NoError(t, err)
		t.Cleanup(func() { _ = r.Close() })
		o.Registry = r
	}
}

// rawFixture opens a store whose namespace does not exist yet.
func rawFixture(t testing.TB, mod ...func(*Options)) *fixture {
	t.Helper()
	o := Options{
		URL:       serverURL(t, "FENCERIDER_TEST_VALKEY_URL"),
		Namespace: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-"),
	}
	for _, m := range mod {
		m(&o)
	}
	s, err := Open(o)
	require.NoError(t, err, "open")
	t.Cleanup(s.Close)
	co, err := valkey.ParseURL(serverURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"))
	require.NoError(t, err, "admin url")
	// The client gives a repeated command back to its pool while the writer of the
	// broken connection may still read it.
	co.DisableCache, co.ForceSingleClient, co.DisableRetry = true, true, true
	admin, err := valkey.NewClient(co)
	require.NoError(t, err, "admin client")
	t.Cleanup(admin.Close)
	return &fixture{Store: s, admin: admin, ns: o.Namespace}
}

// ownServer starts a server for a test that changes the server's own settings,
// and returns a fixture on it. The test and its subtests use no other server from then on.
func ownServer(t *testing.T) *fixture {
	t.Helper()
	ownServers.Store(t.Name(), startServer(t).url())
	t.Cleanup(func() { ownServers.Delete(t.Name()) })
	return newFixture(t)
}

// addrOf returns host:port of the server.
func addrOf(t testing.TB, raw string) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err, "parse url")
	return u.Host
}

// key names a key of an identity's lock.
func (f *fixture) key(t testing.TB, name string, id leaseclient.Identity) string {
	t.Helper()
	d, err := leaseclient.ParseLockKey(id.LockKey())
	require.NoError(t, err)
	return fmt.Sprintf("{%s:s%d}:%s:%s", f.ns, shardOf(d, 4), name, digestText(id.LockKey()))
}

// shardKey names a key of an identity's shard.
func (f *fixture) shardKey(t testing.TB, name string, id leaseclient.Identity) string {
	t.Helper()
	d, err := leaseclient.ParseLockKey(id.LockKey())
	require.NoError(t, err)
	return fmt.Sprintf("{%s:s%d}:%s", f.ns, shardOf(d, 4), name)
}

// raw runs a command as the administrator.
func (f *fixture) raw(t testing.TB, args ...string) valkey.ValkeyResult {
	t.Helper()
	r := f.admin.Do(t.Context(), f.admin.B().Arbitrary(args...).Build())
	err := r.Error()
	if err != nil {
		require.True(t, valkey.IsValkeyNil(err), "valkey.IsValkeyNil(err) is false: %v: %v", args, err)
	}
	return r
}

// hash reads a hash as the administrator.
func (f *fixture) hash(t testing.TB, key string) map[string]string {
	t.Helper()
	m, err := f.raw(t, "HGETALL", key).AsStrMap()
	require.NoError(t, err, "HGETALL %s", key)
	return m
}

// exists reports whether a key is there.
func (f *fixture) exists(t testing.TB, key string) bool {
	t.Helper()
	n, err := f.raw(t, "EXISTS", key).AsInt64()
	require.NoError(t, err)
	return n == 1
}

// counter reads the durable token counter.
func (f *fixture) counter(t testing.TB, id leaseclient.Identity) uint64 {
	t.Helper()
	v := f.hash(t, f.key(t, "fence", id))["token"]
	if v == "" {
		return 0
	}
	n, err := strconv.ParseUint(v, 10, 64)
	require.NoError(t, err)
	return n
}

// testIdentity returns an identity of this test's own.
func testIdentity(name string) leaseclient.Identity {
	id, err := leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "ns", TargetID: name, ActorName: "actor",
	}.Normalize()
	if err != nil {
		panic(err)
	}
	return id
}

// soon is a deadline that is far enough.
func soon() time.Time { return time.Now().Add(10 * time.Second) }

// owner returns an owner by name.
func owner(name string) leaseclient.Owner {
	return leaseclient.Owner{PrincipalID: "prn_" + name, ClientID: "client_" + name, CredentialID: "key_" + name, InstanceID: "instance_" + name}
}

// acquireRequest asks for a lease of thirty seconds.
func acquireRequest(id leaseclient.Identity, who string) leaseclient.AcquireRequest {
	return leaseclient.AcquireRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: soon()}, Identity: id, Owner: owner(who),
		ExecutionID: "execution_1", JobID: "job_1", TraceID: "trace_1", Metadata: map[string]any{"note": "é <x>", "n": 1.5},
	}
}

// acquire expects a grant.
func (f *fixture) acquire(t testing.TB, id leaseclient.Identity, who string) *leaseclient.Acquired {
	t.Helper()
	a, err := f.Acquire(t.Context(), acquireRequest(id, who))
	require.NoError(t, err, "acquire")
	return a
}

// acquireLong expects a grant with the longest TTL, so that the lease outlasts a slow test on a busy machine.
func (f *fixture) acquireLong(t testing.TB, id leaseclient.Identity, who string) leaseclient.Lease {
	t.Helper()
	r := acquireRequest(id, who)
	r.TTL = f.opts.Policy.MaxTTL
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err, "acquire")
	return a.Lease
}

// withLongTimeouts keeps calls and claims from running out on a busy machine.
func withLongTimeouts(o *Options) { o.CallTimeout, o.ClaimTime = time.Minute, 10*time.Minute }

// releaseRequest gives a lease back as its owner.
func releaseRequest(l leaseclient.Lease) leaseclient.ReleaseRequest {
	return leaseclient.ReleaseRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: soon()}, Identity: l.Identity,
		LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	}
}

// renewRequest extends a lease as its owner.
func renewRequest(l leaseclient.Lease) leaseclient.RenewRequest {
	return leaseclient.RenewRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: soon()}, Identity: l.Identity,
		LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	}
}

// release expects success.
func (f *fixture) release(t testing.TB, l leaseclient.Lease) {
	t.Helper()
	_, err := f.Release(t.Context(), releaseRequest(l))
	require.NoError(t, err, "release")
}

// expire makes a lease run out at the store, as if time had passed: its times
// are moved back, the record stays as it is otherwise.
func (f *fixture) expire(t testing.TB, l leaseclient.Lease) {
	t.Helper()
	back := func(v leaseclient.StoreTime) string {
		return strconv.FormatInt(int64(v)-l.TTLMillis-l.MaxLifetimeMillis, 10)
	}
	rec := f.hash(t, f.key(t, "lease", l.Identity))
	at := func(name string) leaseclient.StoreTime {
		n, err := strconv.ParseInt(rec[name], 10, 64)
		require.NoError(t, err, name)
		return leaseclient.StoreTime(n)
	}
	f.raw(t, "HSET", f.key(t, "lease", l.Identity), "acquired_at", back(at("acquired_at")),
		"renewed_at", back(at("renewed_at")), "expires_at", back(at("expires_at")))
}

// wantCode fails unless the error has the code.
func wantCode(t testing.TB, err error, code leaseclient.Code) {
	t.Helper()
	if got := leaseclient.CodeOf(err); got != code {
		t.Fatalf("code %q, want %q (%v)", got, code, err)
	}
}

// cancelledContext is a context that has ended.
func cancelledContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// ageClient makes the client of a store as old as that of a running sidecar. The store then replaces it at the first closed
// connection. It keeps a younger client, and finds each of its closed connections with a call of its own.
func ageClient(s *Store) { s.client.Load().since -= minClientAge }
