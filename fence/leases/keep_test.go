package leases

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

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

func (s *sidecar) stepOf(leaseID string) step {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[leaseID].step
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
			go s.Keep(s.grant("a"), Terms{Origin: c.origin})
			s.requireLeaseAfter(min(c.takes, s.opts.Settle)-time.Millisecond, "a", "1 active")
			s.requireEvents("")
			_, writes := s.Held(target("a"))
			is(s, writes, true)
			s.requireLeaseAfter(time.Millisecond, "a", "1 active")
			s.requireEvents("acquired")
			is(s, warnings.Len(), c.warnings)
		})
	}
}

func TestPoolGivesALeaseAfterSettlement(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.begin(s.grant("a").Lease.Ref())
		s.store.end(target("a"), leaseclient.StateReleased, "operator", false)
		takes, start := s.opts.Settle/2, time.Now()
		s.opts.Settler = slowSettler{s.gate, takes}
		s.write("a")
		is(s, time.Since(start), roundTrip+takes)
	})
}

func TestLeaseThatLeavesBeforeItIsAnnouncedDoesNotComeBack(t *testing.T) {
	virtual(t, func(s *sidecar) {
		a := s.grant("a")
		s.begin(a.Lease.Ref())
		s.Keep(a, Terms{HandOver: func(_ <-chan struct{}, admit func()) bool {
			admit()
			is(s, s.Bind(a.Lease.LeaseID, x), true)
			s.Gone(x)
			synctest.Wait()
			return true
		}})
		is(s, s.stepOf(a.Lease.LeaseID), leaving)
	})
}

func TestRecoveringLeaseIsNobodys(t *testing.T) {
	virtual(t, func(s *sidecar) {
		file, err := state.Open(filepath.Join(t.TempDir(), "state"), "n")
		is(s, err, nil)
		defer func() { s.crash(); _ = file.Close() }()
		s.opts.Owner.InstanceID = file.Instance()
		l := s.grant("a").Lease
		is(s, file.Change(map[string]*state.Lease{l.LeaseID: new(s.stateOf(l, false))}, nil), nil)
		s = s.another(file)
		_, named := s.Named(l.LeaseID)
		is(s, s.Recovering(l.LeaseID) && !named, true)
		s.Resume(s.t.Context())
		_, named = s.Named(l.LeaseID)
		is(s, named, true)
	})
}

func TestLeavingLeaseEndsWithItsTTLWhileTheStoreIsAway(t *testing.T) {
	virtual(t, func(s *sidecar) {
		id := s.Keep(s.grant("a"), Terms{}).Lease().LeaseID
		is(s, s.Bind(id, x), true)
		s.store.link.Down(true)
		s.Gone(x)
		s.requireLeaseAfter(s.opts.Drain+ttl+2*time.Second, "a", "1 expired")
		is(s, s.stepOf(id), ended)
	})
}

func TestLeaseThatExpiresSoonIsToldOfFirst(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.opts.Settler, s.opts.Settle, s.opts.Expiring = slowSettler{s.gate, 2 * time.Second}, time.Minute, time.Hour
		a := s.grant("a")
		a.Lease.AcquiredAt = a.Lease.AcquiredAt.Add(-45 * time.Minute) // of an hour
		s.Keep(a, Terms{})
		s.requireLeaseAfter(time.Second, "a", "1 active")
		s.requireEvents("acquired expiring")
	})
}
