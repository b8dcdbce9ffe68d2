package api_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/api"
)

// acquireCountingStore counts what a waiting acquisition asks of the store.
type acquireCountingStore struct {
	*valkeystore.Store
	refused chan struct{}

	mu sync.Mutex
	n  int
}

func (a *acquireCountingStore) Acquire(ctx context.Context, r leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	got, err := a.Store.Acquire(ctx, r)
	a.mu.Lock()
	a.n++
	a.mu.Unlock()
	if leaseclient.CodeOf(err) == leaseclient.CodeConflict {
		select {
		case a.refused <- struct{}{}:
		default:
		}
	}
	return got, err
}

// newWaitFixture is a fixture whose waiting acquisitions can be watched.
func newWaitFixture(t *testing.T, mod ...func(s *settings)) (*fixture, *acquireCountingStore) {
	a := &acquireCountingStore{refused: make(chan struct{}, 1)}
	f := newFixture(t, append(mod, func(s *settings) {
		store, err := valkeystore.Open(s.store)
		require.NoError(t, err)
		t.Cleanup(store.Close)
		a.Store = store
		notices := &leaseclient.Notices{}
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = notices.Run(ctx, store)
		}()
		t.Cleanup(func() { cancel(); <-ended })
		s.api.Waiter = leaseclient.NewWaiter(a, notices, time.Minute, 1)
	})...)
	return f, a
}

func TestWaitingAcquisitionTakesOverWhenAnotherServerReleases(t *testing.T) {
	f, a := newWaitFixture(t)
	// The holder's lease is released through another server on the same namespace.
	other := newFixture(t, func(s *settings) { s.store.Namespace, s.raw = f.ns, true })
	holder := other.holder(t, "holder", fullGrant())
	l := holder.acquire(t, "x")
	c := f.holder(t, "next", fullGrant())
	got := make(chan response)
	go func() {
		got <- c.call(t, "acquire", acquireBody(identity("x")).and(fields{"wait_ms": 20_000}))
	}()
	<-a.refused
	holder.want(t, "release", holderBody(l), leaseclient.CodeReleased)
	next := <-got
	require.Equal(t, leaseclient.CodeAcquired, next.Code, "%s", next.raw)
	require.Equal(t, l.Token+1, next.Lease.Token, "%s", next.raw)
	if rec := f.record(t, identity("x")); rec["lease_id"] != next.Lease.LeaseID || rec["owner_principal_id"] != "prn_next" {
		t.Errorf("the store holds %v", rec)
	}
	// Polling until the wait is over takes far more attempts than being told does.
	if a.mu.Lock(); a.n > 10 {
		t.Errorf("%d attempts", a.n)
	}
	a.mu.Unlock()
}

func TestWaitingAcquisitionTakesOverWhenLeaseIsInvalidated(t *testing.T) {
	f, a := newWaitFixture(t)
	holder, c, admin := f.holder(t, "holder", fullGrant()), f.holder(t, "next", fullGrant()), f.holder(t, "admin", fullGrant())
	for _, op := range []string{"force-release", "revoke"} {
		l := holder.acquire(t, op)
		got := make(chan response)
		go func() {
			got <- c.call(t, "acquire", acquireBody(identity(op)).and(fields{"wait_ms": 20_000}))
		}()
		<-a.refused
		admin.call(t, op, revokeBody(l))
		next := <-got
		assert.Equal(t, leaseclient.CodeAcquired, next.Code, "%s: %s", op, next.raw)
		assert.Equal(t, l.Token+1, next.Lease.Token, "%s: %s", op, next.raw)
	}
}

func TestWaitTimesOutWithConflict(t *testing.T) {
	f, _ := newWaitFixture(t)
	f.holder(t, "holder", fullGrant()).acquire(t, "x")
	f.holder(t, "next", fullGrant()).want(t, "acquire", acquireBody(identity("x")).and(fields{"wait_ms": 50}), leaseclient.CodeConflict)
}

func TestWaitEndsAtTheDeadline(t *testing.T) {
	f, _ := newWaitFixture(t)
	f.holder(t, "holder", fullGrant()).acquire(t, "x")
	next := f.holder(t, "next", fullGrant())
	r := acquireBody(identity("x")).and(fields{"wait_ms": 30_000, "deadline_at": time.Now().Add(300 * time.Millisecond).Format(time.RFC3339Nano)})
	// On a busy machine the deadline can meet an attempt that is on its way to the store.
	a := next.call(t, "acquire", r)
	if a.Code != leaseclient.CodeDeadlineExceeded {
		assert.Equal(t, leaseclient.CodeOutcomeUnknown, a.Code, "%s", a.raw)
	}
}

func TestWaitLongerThanTheServersBoundIsRefused(t *testing.T) {
	f, _ := newWaitFixture(t)
	f.local().want(t, "acquire", identityBody(identity("x")).and(fields{"wait_ms": 60_001}), leaseclient.CodeInvalid)
}

func TestTooManyWaitingAcquisitionsAreRefused(t *testing.T) {
	f, a := newWaitFixture(t)
	l := f.holder(t, "holder", fullGrant()).acquire(t, "x")
	c := f.holder(t, "next", fullGrant())
	got := make(chan response)
	go func() {
		got <- c.call(t, "acquire", acquireBody(identity("x")).and(fields{"wait_ms": 20_000}))
	}()
	<-a.refused
	c.want(t, "acquire", acquireBody(identity("x")).and(fields{"wait_ms": 20_000}), leaseclient.CodeRateLimited)
	f.holder(t, "admin", fullGrant()).want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked)
	next := <-got
	assert.Equal(t, leaseclient.CodeAcquired, next.Code, "%s", next.raw)
}

func TestWaitEndsWhenTheClientHangsUp(t *testing.T) {
	f, a := newWaitFixture(t)
	f.holder(t, "holder", fullGrant()).acquire(t, "x")
	c := f.holder(t, "next", fullGrant())
	r := c.request(t, "acquire", encode(t, acquireBody(identity("x")).and(fields{"wait_ms": 50_000})))
	ctx, hangUp := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		res, err := c.http.Do(r.WithContext(ctx))
		if err == nil {
			_ = res.Body.Close()
		}
		done <- err
	}()
	<-a.refused
	hangUp()
	if err := <-done; err == nil {
		t.Fatal("there is an answer")
	}
	// The only place of a waiting acquisition is free again.
	for {
		b := c.call(t, "acquire", acquireBody(identity("x")).and(fields{"wait_ms": 1}))
		if b.Code == leaseclient.CodeConflict {
			break
		}
		require.Equal(t, leaseclient.CodeRateLimited, b.Code, "%s", b.raw)
	}
	events := f.eventsOf(r.Header.Get(api.HeaderCorrelation))
	if len(events) != 1 || events[0].Code != leaseclient.CodeDeadlineExceeded {
		t.Errorf("events %+v", events)
	}
	if rec := f.record(t, identity("x")); rec["owner_principal_id"] != "prn_holder" {
		t.Errorf("the store holds %v", rec)
	}
}

func TestOnlyTheControlSocketWaitsForSettlement(t *testing.T) {
	f := newFixture(t)
	f.held.unsettled.Store(true)
	if l := f.holder(t, "a", fullGrant()).acquire(t, "remote"); f.held.Find(l.LeaseID) != nil {
		t.Error("the sidecar keeps a lease that was acquired with an API key")
	}
	f.local().want(t, "acquire", acquireBody(identity("local")).without("service_instance_id", "execution_id"), leaseclient.CodeOutcomeUnknown)
}
