package leases

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// slowSettler needs a time to finish what earlier leases had accepted.
type slowSettler struct {
	Settler
	takes time.Duration
}

func (s slowSettler) SettleBefore(ctx context.Context, _ leaseclient.Ref) error {
	retry.Sleep(ctx, s.takes)
	return ctx.Err()
}

func (s *sidecar) stepOf(leaseID string) phase {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[leaseID].phase
}

func TestKeepAnnouncesALeaseAfterSettlementOrAtItsBound(t *testing.T) {
	for _, c := range []struct {
		origin   Origin
		takes    time.Duration
		warnings int
	}{{Own, time.Second / 2, 0}, {Adopted, time.Second / 2, 0}, {Own, time.Hour, 1}} {
		virtual(t, func(s *sidecar) {
			core, warnings := observer.New(zap.WarnLevel)
			s.opts.Settler, s.log = slowSettler{s.gate, c.takes}, zap.New(core)
			a := s.grant("a")
			a.Settled = false
			go s.Keep(a, KeepOptions{Origin: c.origin})
			s.requireLeaseAfter(min(c.takes, s.opts.SettleTimeout)-time.Millisecond, "a", "1 active")
			s.requireEvents("")
			_, writes := s.Held(identityOf("a"))
			is(s, writes, true)
			s.requireLeaseAfter(time.Millisecond, "a", "1 active")
			s.requireEvents("acquired")
			is(s, warnings.Len(), c.warnings)
		})
	}
}

func TestKeepAnnouncesALeaseAtOnceIfItsGrantFoundTheLogEmpty(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.opts.Settler = slowSettler{s.gate, time.Hour}
		a, start := s.grant("a"), time.Now()

		s.Keep(a, KeepOptions{})

		is(s, time.Since(start), 0)
		s.requireEvents("acquired")
	})
}

func TestPoolGivesALeaseAfterSettlement(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.begin(s.grant("a").Lease.Ref())
		s.store.end(identityOf("a"), leaseclient.StateReleased, "operator", false)
		takes, start := s.opts.SettleTimeout/2, time.Now()
		s.opts.Settler = slowSettler{s.gate, takes}
		s.write("a")
		is(s, time.Since(start), roundTrip+takes)
	})
}

func TestLeaseReleasedBeforeAnnouncementStaysReleased(t *testing.T) {
	virtual(t, func(s *sidecar) {
		a := s.grant("a")
		s.begin(a.Lease.Ref())
		s.Keep(a, KeepOptions{HandOver: func(_ <-chan struct{}, admit func()) bool {
			admit()
			is(s, s.Bind(a.Lease.LeaseID, x), true)
			s.ConnClosed(x)
			synctest.Wait()
			return true
		}})
		is(s, s.stepOf(a.Lease.LeaseID), releasing)
	})
}

func TestRecoveringLeaseIsUnusable(t *testing.T) {
	virtual(t, func(s *sidecar) {
		file, err := state.Open(filepath.Join(t.TempDir(), "state"), "n")
		is(s, err, nil)
		defer func() { s.crash(); _ = file.Close() }()
		s.opts.Owner.InstanceID = file.Instance()
		l := s.grant("a").Lease
		is(s, file.Change(map[string]*state.Lease{l.LeaseID: new(s.stateOf(l, false))}, nil), nil)
		s = s.another(file)
		_, named := s.ByID(l.LeaseID)
		is(s, s.Recovering(l.LeaseID) && !named, true)
		s.Resume(s.t.Context())
		_, named = s.ByID(l.LeaseID)
		is(s, named, true)
	})
}

func TestReleasingLeaseExpiresWhileStoreIsDown(t *testing.T) {
	virtual(t, func(s *sidecar) {
		id := s.Keep(s.grant("a"), KeepOptions{}).Lease().LeaseID
		is(s, s.Bind(id, x), true)
		s.store.link.SetDown(true)
		s.ConnClosed(x)
		s.requireLeaseAfter(s.opts.DrainTimeout+ttl+2*time.Second, "a", "1 expired")
		is(s, s.stepOf(id), ended)
	})
}

func TestExpiringLeaseIsAnnouncedBeforeItsWarning(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.opts.Settler, s.opts.SettleTimeout, s.opts.ExpiryWarning = slowSettler{s.gate, 2 * time.Second}, time.Minute, time.Hour
		a := s.grant("a")
		a.Lease.AcquiredAt = a.Lease.AcquiredAt.Add(-45 * time.Minute) // of an hour
		s.Keep(a, KeepOptions{})
		s.requireLeaseAfter(time.Second, "a", "1 active")
		s.requireEvents("acquired expiring")
	})
}

func TestLeaseLostBeforeHandOverWasNeverExposed(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		s.Keep(a, KeepOptions{HandOver: func(lost <-chan struct{}, admit func()) bool {
			assert.Nil(t, s.Keeper(a.Lease.LeaseID), "writes may present the sealed lease")
			s.store.end(identityOf("a"), leaseclient.StateRevoked, "operator", true)
			<-lost
			assert.False(t, s.AwaitingHandOver(), "a lost lease waits for a worker")
			admit()
			return true
		}})
		s.Held(identityOf("a"))
		assert.False(t, s.WasExposed(a.Lease.LeaseID), "a worker may have begun under the lease")
	})
}

func TestAdoptedLeaseDoesNotEndWithThisSidecar(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		k := s.Keep(s.grant("a"), KeepOptions{Origin: Adopted})
		assert.False(t, s.Bind(k.Lease().LeaseID, x), "the lease is bound to a connection")
		s.ReleaseAll(t.Context())
		s.requireEvents("acquired shutting_down")
		s.requireLeaseAfter(0, "a", "1 active")
	})
}

func TestOnlyAdoptedLeasesOfStarIntelAreRenewed(t *testing.T) {
	for origin, renews := range map[Origin]bool{Adopted: false, StarIntel: true} {
		watching(t, func(t *testing.T, s *watched) {
			renewals := make(chan bool, 100)
			s.changeStore(changedStore{renewing: func() { renewals <- true }})
			s.Keep(s.grant("a"), KeepOptions{Origin: origin})
			passes(ttl - time.Second)
			assert.Equal(t, renews, len(renewals) > 0, "a lease of origin %d is renewed", origin)
		})
	}
}

func TestWorkersAreWarnedOnceOfMaxLifetime(t *testing.T) {
	for name, c := range map[string]struct {
		expiring time.Duration
		want     []string
	}{
		"as configured":            {time.Second, []string{"ends in 1s"}},
		"at most half of the life": {time.Hour, []string{"ends in 2s"}},
		"never":                    {0, nil},
	} {
		watching(t, func(t *testing.T, s *watched) {
			s.opts.ExpiryWarning, s.opts.Pool.MaxHold, s.opts.Pool.TTL = c.expiring, 4*time.Second, 4*time.Second
			s.write("a")
			passes(5 * time.Second)
			warnings := slices.DeleteFunc(s.happened(), func(event string) bool { return !strings.HasPrefix(event, "ends in") })
			assert.ElementsMatch(t, c.want, warnings, name)
		})
	}
}

func TestRepeatedRequestRevivesNoLostLease(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		k := s.Keep(a, KeepOptions{})
		k.Stop(leaseclient.LossExpired)
		passes(0)
		assert.Same(t, k, s.Keep(a, KeepOptions{}), "the keeper of the repeated request")
	})
}
