package leases

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// roundTrip is how long an acquisition takes.
const roundTrip = 2 * time.Millisecond

// store is the real scripts in virtual time, with faults that a test switches on.
type store struct {
	*valkeystore.Store
	t      *testing.T
	valkey *leasetest.Valkey
	link   *leasetest.Link
	clock  leasetest.Clock
	// direct is the test's own connection, which has no faults.
	direct *valkeystore.Store
	// unanswered is the number of acquisitions whose answers get lost.
	unanswered atomic.Int64
	// notices has a function for a lease id that changes or drops its notice.
	notices sync.Map
	// onAcquired, when set, may change a grant.
	onAcquired func(*leaseclient.Acquired)
	// onRelease, when set, stands between a release and the store.
	onRelease func(ask func() error) error
}

func newStore(t *testing.T) *store {
	t.Helper()
	s := &store{t: t, valkey: leasetest.NewValkey(t)}
	open := func(link *leasetest.Link) *valkeystore.Store {
		opened, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: link.Dial, Clock: &s.clock, TrustHistory: true})
		require.NoError(t, err, "open the store")
		t.Cleanup(opened.Close)
		return opened
	}
	s.link = s.valkey.Link(t)
	s.Store, s.direct = open(s.link), open(s.valkey.Link(t))
	_, err := s.direct.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
	require.NoError(t, err, "create the namespace")
	return s
}

func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)}
}

func (s *store) Acquire(ctx context.Context, r leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	defer time.Sleep(roundTrip) // virtual time
	a, err := s.Store.Acquire(ctx, r)
	if s.unanswered.Add(-1) >= 0 {
		return nil, &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, RetryAfter: time.Second}
	}
	if err == nil && s.onAcquired != nil {
		s.onAcquired(a)
	}
	return a, err
}

func (s *store) Release(ctx context.Context, r leaseclient.ReleaseRequest) (released *leaseclient.Released, err error) {
	if s.onRelease == nil {
		return s.Store.Release(ctx, r)
	}
	err = s.onRelease(func() (err error) {
		released, err = s.Store.Release(ctx, r)
		return err
	})
	return released, err
}

// Adopt lets a lease of this store play one of StarIntel, whose messages carry only the lease id and the token.
func (s *store) Adopt(ctx context.Context, r leaseclient.AdoptRequest) (*leaseclient.Adopted, error) {
	l := s.latest(r.Identity)
	return s.Store.Adopt(ctx, leaseclient.AdoptRequest{
		LockKey: l.LockKey, LeaseID: r.LeaseID, Token: l.Token, ExpiresAt: l.ExpiresAt, ExecutionID: l.ExecutionID, TraceID: l.TraceID,
		Deadline: r.Deadline,
	})
}

func (s *store) WatchAs(ctx context.Context, instance string, tell func(leaseclient.Notice), onContention func(string, string)) error {
	return s.Store.WatchAs(ctx, instance, func(n leaseclient.Notice) {
		entry, _ := s.notices.Load(n.LeaseID)
		if change, ok := entry.(func(*leaseclient.Notice) bool); !ok || change(&n) {
			tell(n)
		}
	}, onContention)
}

// latest returns the last lease of an identity; an empty one without any.
func (s *store) latest(id leaseclient.Identity) leaseclient.Lease {
	ctx, deadline := s.t.Context(), newCall().Deadline
	if in, err := s.direct.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: deadline}); err == nil {
		return in.Lease
	}
	page, err := s.direct.History(ctx, leaseclient.HistoryRequest{Identity: id, Limit: 1, Deadline: deadline})
	if err != nil || len(page.Entries) == 0 {
		return leaseclient.Lease{}
	}
	return page.Entries[0].Lease
}

// end has a principal end the lease of an identity, with or without a notice. Only the notice of the operator says that it was forced.
func (s *store) end(id leaseclient.Identity, to leaseclient.State, by string, notice bool) {
	s.t.Helper()
	l := s.latest(id)
	s.notices.Store(l.LeaseID, func(n *leaseclient.Notice) bool {
		n.Forced = n.Forced && by == "operator"
		return notice
	})
	_, err := s.direct.Invalidate(s.t.Context(), leaseclient.InvalidateRequest{
		Call: newCall(), To: to, Identity: id, LeaseID: l.LeaseID, Token: l.Token, Reason: "test", Incident: "incident",
		Admin: leaseclient.Owner{PrincipalID: by, ClientID: by, CredentialID: by, InstanceID: by}, CorrelationID: "corr", DecisionID: "decision",
	})
	require.NoError(s.t, err, "end the lease")
}
