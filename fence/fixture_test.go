package fence

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bound is the arrival bound. A busy machine must get a Begin to the real server within it.
const bound = 2 * time.Second

// quarantined is how many commits a lock may have set aside here.
const quarantined = 2

// recorder is an effector that remembers what it was asked to finish.
type recorder struct {
	mu      sync.Mutex
	ids     []string
	answer  func(e leaseclient.Entry) (leaseclient.Outcome, error)
	blocked chan struct{}
}

// Settle implements [Replayer].
func (r *recorder) Settle(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error) {
	if r.blocked != nil {
		select {
		case <-r.blocked:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []leaseclient.Outcome
	for _, e := range entries {
		if claim.Late() {
			return out, ErrClaimLate
		}
		o := leaseclient.OutcomeConfirmed
		if r.answer != nil {
			var err error
			if o, err = r.answer(e); err != nil {
				return out, err
			}
		}
		r.ids = append(r.ids, e.ID)
		out = append(out, o)
	}
	return out, nil
}

// settled returns what was finished so far.
func (r *recorder) settled() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ids)
}

// fixture is a namespace of the lease store, behind a link that can be cut.
type fixture struct {
	store *valkeystore.Store
	link  *leasetest.Link
	// server is nil for the real one.
	server *leasetest.Valkey
	// options are those of the store.
	options valkeystore.Options
}

// virtual runs a test in virtual time, with the real scripts on an in-memory server.
func virtual(t *testing.T, f func(t *testing.T, b *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, virtualFixture(t, valkeystore.LatestFormat, bound)) })
}

// virtualFixture makes a namespace inside a bubble.
func virtualFixture(t *testing.T, format int, bound time.Duration) *fixture {
	t.Helper()
	b := &fixture{server: leasetest.NewValkey(t)}
	b.link = b.server.Link(t)
	b.options = valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: b.link.Dial, Clock: &leasetest.Clock{}, Bound: bound, ClaimTime: 3 * time.Second, TrustHistory: true}
	b.init(t, valkeystore.InitOptions{Shards: 1, Format: format})
	return b
}

// realFixture makes a namespace of a format on the real server.
func realFixture(t *testing.T, format int) *fixture {
	t.Helper()
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_URL")
	b := &fixture{link: leasetest.NewLink(t, u.Host)}
	u.Host = b.link.Addr()
	b.options = valkeystore.Options{URL: u.String(), Namespace: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-"), Bound: bound, ClaimTime: 5 * time.Second, MaxQuarantined: quarantined}
	b.init(t, valkeystore.InitOptions{Shards: 2, Format: format})
	return b
}

// init makes the namespace. Its leases outlast every test.
func (b *fixture) init(t *testing.T, o valkeystore.InitOptions) {
	t.Helper()
	b.options.Policy = leaseclient.DefaultTimePolicy()
	b.options.Policy.DefaultTTL = b.options.Policy.MaxTTL
	b.connect(t)
	_, err := b.store.Init(t.Context(), o)
	require.NoError(t, err)
}

// connect opens the store anew, as the next process does.
func (b *fixture) connect(t *testing.T) {
	t.Helper()
	s, err := valkeystore.Open(b.options)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	b.store = s
}

// coordinator starts one that runs until the returned function is called, or the
// test ends.
func (b *fixture) coordinator(t *testing.T, e Replayer, sweep time.Duration) (*Coordinator, func()) {
	t.Helper()
	return runs(t, Options{
		Log: b.store, Clock: b.options.Clock, Bound: bound, SweepInterval: sweep,
		Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: e, leaseclient.KindDocument: e},
	})
}

// runs starts a coordinator. The returned function ends it and waits for that, and so does the end of the test.
func runs(t *testing.T, o Options) (*Coordinator, func()) {
	t.Helper()
	c, err := New(o)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		assert.NoError(t, <-done, "run")
	})
	t.Cleanup(stop)
	return c, stop
}

// acquire grants a lease on the test's target.
func (b *fixture) acquire(t *testing.T, who string) leaseclient.Lease {
	t.Helper()
	return b.acquireOn(t, "x", who)
}

// acquireOn grants a lease on a target of its own.
func (b *fixture) acquireOn(t *testing.T, target, who string) leaseclient.Lease {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: target, ActorName: "a"}.Normalize()
	require.NoError(t, err)
	a, err := b.store.Acquire(t.Context(), leaseclient.AcquireRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)}, Identity: id,
		Owner:       leaseclient.Owner{PrincipalID: who, ClientID: who, CredentialID: who, InstanceID: who},
		ExecutionID: "e", JobID: "j", TraceID: "t",
	})
	require.NoError(t, err)
	return a.Lease
}

// renew extends a lease.
func (b *fixture) renew(t *testing.T, l leaseclient.Lease) {
	t.Helper()
	_, err := b.store.Renew(t.Context(), leaseclient.RenewRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)}, Identity: l.Identity,
		LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	require.NoError(t, err)
}

// release gives a lease back.
func (b *fixture) release(t *testing.T, l leaseclient.Lease) {
	t.Helper()
	_, err := b.store.Release(t.Context(), leaseclient.ReleaseRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)}, Identity: l.Identity,
		LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	require.NoError(t, err)
}

// publishes makes commits with the given ids.
func publishes(ids ...string) []leaseclient.Commit {
	var out []leaseclient.Commit
	for _, id := range ids {
		out = append(out, leaseclient.Commit{ID: id, Kind: leaseclient.KindPublish, Target: "t", Effect: []byte(id)})
	}
	return out
}

// publishesOnce makes commits whose ids nobody else asks for, so that the store may keep them as one.
func publishesOnce(ids ...string) []leaseclient.Commit {
	out := publishes(ids...)
	for i := range out {
		out[i].Once = true
	}
	return out
}

// begin expects acceptance.
func begin(t *testing.T, c *Coordinator, l leaseclient.Lease, ids ...string) []*Accepted {
	t.Helper()
	as, err := c.Begin(t.Context(), l.Ref(), publishes(ids...))
	require.NoError(t, err, "begin %v", ids)
	return as
}

// open counts the entries of a lock that others could settle, whatever their age.
func (b *fixture) open(t *testing.T, l leaseclient.Lease, ids ...string) int {
	t.Helper()
	c, err := b.store.Claim(t.Context(), leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimOwn, Claimer: "probe", IDs: ids, Deadline: time.Now().Add(5 * time.Second)})
	require.NoError(t, err)
	require.NoError(t, b.store.Unclaim(t.Context(), l.LockKey, "probe"))
	return len(c.Entries)
}
