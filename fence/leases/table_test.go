package leases

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

func only(name string) func(leaseclient.Identity) bool {
	return func(id leaseclient.Identity) bool { return id == identityOf(name) }
}

func TestViewsShowTheLeasesThatAreHeld(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		require.NoError(t, s.TrackWorker(a.Lease.LeaseID, time.Hour, true, x), "tie the lease to its worker")
		k, pooled := s.Keep(a, KeepOptions{}), s.write("b")
		assert.Equal(t, []View{
			{Keeper: k, Announced: true, Heartbeat: time.Hour, Bound: true},
			{Keeper: s.Keeper(pooled.Ref().LeaseID), Announced: true, Pooled: true},
		}, s.All(), "the views")

		for _, down := range []bool{true, false} {
			s.store.link.SetDown(down)
			passes(ttl / 2)
			v, _ := s.ViewOf(identityOf("a"))
			assert.Equal(t, down, v.RenewalFailing, "the lease is unconfirmed")
			assert.Contains(t, s.happened(), map[bool]string{true: "renewed false", false: "renewed true"}[down], "the listener hears")
		}

		k.Stop(leaseclient.LossExpired)
		for _, name := range []string{"a", "unknown"} {
			_, held := s.ViewOf(identityOf(name))
			assert.False(t, held, "the lease of %s is held", name)
		}
		assert.Equal(t, 1, s.Count(), "the leases that are left")
		assert.Error(t, s.Current(leaseclient.Ref{LeaseID: "unknown"}), "an unknown lease is current")
		assert.False(t, s.WasExposed("unknown") || s.Bind("unknown", x), "an unknown lease")
		assert.False(t, s.Bind(a.Lease.LeaseID, x), "a lost lease is bound")
		assert.False(t, s.AwaitingHandOver() || s.Recovering(pooled.Ref().LeaseID), "a held lease waits for something")
	})
}

func TestWriteWithoutAKeyGetsTheOnlyLeaseOfItsWorker(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		single := func(may func(leaseclient.Identity) bool, want leaseclient.Lease, n int, why string) {
			t.Helper()
			ref, count := s.Single(may)
			assert.Equal(t, want.LeaseID, ref.LeaseID, why)
			assert.Equal(t, n, count, why)
		}
		single(nil, leaseclient.Lease{}, 0, "no lease")
		a, b := s.keeps("a"), s.keeps("b")
		single(nil, leaseclient.Lease{}, 2, "two leases")
		single(only("a"), a, 1, "the worker may use one")
		single(only("c"), leaseclient.Lease{}, 0, "the worker may use none")
		s.Keeper(b.LeaseID).Stop(leaseclient.LossExpired)
		passes(0)
		single(nil, a, 1, "a held lease comes before a later one that is lost")
		single(only("b"), b, 1, "a lost lease is presented for the store's reason")
	})
}

func TestLatestForeignLease(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		latest := func(why, want string) {
			t.Helper()
			passes(0)
			id, err := s.LatestForeignLease(t.Context(), identityOf("a"))
			require.NoError(t, err, why)
			assert.Equal(t, want, id, why)
		}
		latest("no lease", "")
		h := s.write("a")
		latest("this sidecar's", "")
		h.Release(fence.LingerNone)
		h = s.another(nil).write("a")
		latest("a held lease of another sidecar", h.Ref().LeaseID)
		h.Release(fence.LingerNone)
		latest("an ended one", h.Ref().LeaseID)

		broken := errors.New("no history")
		s.changeStore(changedStore{history: broken})
		_, err := s.LatestForeignLease(t.Context(), identityOf("a"))
		assert.ErrorIs(t, err, broken, "the history cannot be read")
		s.store.link.SetDown(true)
		_, err = s.LatestForeignLease(t.Context(), identityOf("a"))
		assert.True(t, err != nil && !errors.Is(err, broken), "the store is unreachable: %v", err)
	})
}

func TestLeaseIsCountedUntilItsReleaseHasEnded(t *testing.T) {
	virtual(t, func(s *sidecar) {
		id := s.Keep(s.grant("a"), KeepOptions{}).Lease().LeaseID
		require.True(s.t, s.Bind(id, x))
		assert.Equal(s.t, 1, s.Unreleased(), "while the lease is held")

		s.store.link.SetDown(true)
		s.ConnClosed(x)
		s.requireLeaseAfter(time.Second, "a", "1 active")
		assert.Zero(s.t, s.Count())
		assert.Equal(s.t, 1, s.Unreleased(), "while the store is unreachable")

		s.store.link.SetDown(false)
		s.requireLeaseAfter(2*time.Second, "a", "1 released")
		assert.Zero(s.t, s.Unreleased())
	})
}
