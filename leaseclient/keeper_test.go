package leaseclient_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// scriptedStore is a store whose renewals are scripted. It keeps its own time.
type scriptedStore struct {
	leaseclient.Store
	clock *leasetest.Clock

	mu       sync.Mutex
	renewals []time.Duration
	renew    func(n int) error
	inspect  func() error
	released int
	lease    leaseclient.Lease
}

func (s *scriptedStore) now() leaseclient.StoreTime {
	return leaseclient.StoreTime(1_700_000_000_000 + s.clock.Boot().Milliseconds())
}

func (s *scriptedStore) acquired(ttl, life time.Duration) *leaseclient.Acquired {
	now := s.now()
	s.lease = leaseclient.Lease{
		LeaseID: "lease_1", Token: 1, AcquiredAt: now, RenewedAt: now, ExpiresAt: now.Add(min(ttl, life)),
		TTLMillis: ttl.Milliseconds(), MaxLifetimeMillis: life.Milliseconds(), State: leaseclient.StateActive,
	}
	return &leaseclient.Acquired{Lease: s.lease, Current: leaseclient.StateActive, Now: now, Sent: s.clock.Boot()}
}

func (s *scriptedStore) Renew(ctx context.Context, _ leaseclient.RenewRequest) (*leaseclient.Renewed, error) {
	sent := s.clock.Boot()
	s.mu.Lock()
	s.renewals = append(s.renewals, sent)
	n, f := len(s.renewals), s.renew
	s.mu.Unlock()
	if f != nil {
		if err := f(n); err != nil {
			if errors.Is(err, context.DeadlineExceeded) {
				<-ctx.Done()
			}
			return nil, err
		}
	}
	now := s.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lease.RenewedAt = now
	s.lease.ExpiresAt = min(now.Add(s.lease.TTL()), s.lease.LastInstant())
	return &leaseclient.Renewed{Lease: s.lease, Now: now, Sent: sent}, nil
}

func (s *scriptedStore) Inspect(context.Context, leaseclient.InspectRequest) (*leaseclient.Inspected, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inspect != nil {
		if err := s.inspect(); err != nil {
			return nil, err
		}
	}
	return &leaseclient.Inspected{Lease: s.lease, Now: s.now(), Sent: s.clock.Boot()}, nil
}

func (s *scriptedStore) Release(context.Context, leaseclient.ReleaseRequest) (*leaseclient.Released, error) {
	s.released++
	return &leaseclient.Released{}, nil
}

// advance lets the bubble's time pass.
func advance(d time.Duration) { <-time.After(d) }

// withKeeper runs a keeper inside a bubble.
func withKeeper(t *testing.T, ttl, life time.Duration, s *scriptedStore, f func(k *leaseclient.Keeper)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s.clock = &leasetest.Clock{}
		k := leaseclient.StartKeeper(t.Context(), leaseclient.KeeperOptions{Store: s, Clock: s.clock, Acquired: s.acquired(ttl, life)})
		f(k)
		k.Stop(leaseclient.LossShuttingDown)
		k.Wait()
	})
}

func TestKeeperRenewsAfterAThirdOfTheTTL(t *testing.T) {
	s := &scriptedStore{}
	withKeeper(t, 30*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
		advance(100 * time.Second)
		select {
		case <-k.Lost():
			t.Fatalf("lost: %v", k.Loss())
		default:
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		last := time.Hour
		for i, at := range s.renewals {
			if d := at - last; d < 8900*time.Millisecond || d > 10500*time.Millisecond {
				t.Errorf("renewal %d came after %v", i, d)
			}
			last = at
		}
		if len(s.renewals) < 9 || k.Remaining() < 19*time.Second {
			t.Errorf("%d renewals, %v remaining", len(s.renewals), k.Remaining())
		}
	})
}

// TestKeepersOfOneProcessRenewTogether: most of what a renewal costs is to wake up for it.
func TestKeepersOfOneProcessRenewTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := &leasetest.Clock{}
		stores := make([]*scriptedStore, 1000)
		var keepers []*leaseclient.Keeper
		for i := range stores {
			stores[i] = &scriptedStore{clock: clock}
			acquired := stores[i].acquired(30*time.Second, time.Hour)
			keepers = append(keepers, leaseclient.StartKeeper(t.Context(), leaseclient.KeeperOptions{Store: stores[i], Clock: clock, Acquired: acquired}))
			advance(7 * time.Millisecond)
		}
		advance(time.Minute)
		instants, renewals := map[time.Duration]bool{}, 0
		for i, k := range keepers {
			k.Stop(leaseclient.LossShuttingDown)
			k.Wait()
			for _, at := range stores[i].renewals {
				instants[at] = true
				renewals++
			}
		}
		if limit := 67 * 4; renewals < 5000 || len(instants) > limit {
			t.Errorf("%d renewals in %d instants, want at most %d", renewals, len(instants), limit)
		}
	})
}

func TestKeeperSurvivesFailedRenewals(t *testing.T) {
	s := &scriptedStore{renew: func(n int) error {
		if n%2 == 1 {
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable}
		}
		return nil
	}}
	withKeeper(t, 30*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
		advance(10 * time.Minute)
		if k.Loss().Reason != "" {
			t.Errorf("lost: %v", k.Loss())
		}
	})
}

func TestKeeperLosses(t *testing.T) {
	for _, tc := range []struct {
		name      string
		ttl, life time.Duration
		renew     func(n int) error
		want      leaseclient.LossReason
		after     [2]time.Duration
	}{
		{"rejected", 30 * time.Second, time.Hour, func(int) error { return &leaseclient.Error{Code: leaseclient.CodeLost} },
			leaseclient.LossRenewalRejected, [2]time.Duration{9 * time.Second, 10500 * time.Millisecond}},
		{"unavailable", 30 * time.Second, time.Hour, func(int) error { return &leaseclient.Error{Code: leaseclient.CodeUnavailable} },
			leaseclient.LossBackendUnavailable, [2]time.Duration{26900 * time.Millisecond, 27300 * time.Millisecond}},
		{"no answer", 30 * time.Second, time.Hour, func(int) error { return context.DeadlineExceeded },
			leaseclient.LossBackendUnavailable, [2]time.Duration{26900 * time.Millisecond, 27600 * time.Millisecond}},
		{"lifetime", 30 * time.Second, 45 * time.Second, nil,
			leaseclient.LossMaxLifetime, [2]time.Duration{45 * time.Second, 45300 * time.Millisecond}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := &scriptedStore{renew: tc.renew}
			withKeeper(t, tc.ttl, tc.life, s, func(k *leaseclient.Keeper) {
				start := time.Now()
				<-k.Lost()
				if d := time.Since(start); d < tc.after[0] || d > tc.after[1] {
					t.Errorf("lost after %v", d)
				}
				k.Stop(leaseclient.LossReleased)
				if k.Loss().Reason != tc.want || k.Remaining() != 0 {
					t.Errorf("loss %+v", k.Loss())
				}
			})
		})
	}
}

// TestKeepersShareOneClockWatcher holds that a suspension is noticed as soon by many
// keepers that sleep through as by one that looks by itself, and that OnLost is called
// once.
func TestKeepersShareOneClockWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		clock := &leasetest.Clock{}
		var notices leaseclient.Notices
		done := make(chan struct{})
		go func() {
			notices.WatchClock(ctx, clock)
			close(done)
		}()
		synctest.Wait()
		told := make(chan *leaseclient.Keeper, 10)
		var keepers []*leaseclient.Keeper
		for range 3 {
			s := &scriptedStore{clock: clock, renew: func(int) error { return &leaseclient.Error{Code: leaseclient.CodeUnavailable} }}
			keepers = append(keepers, leaseclient.StartKeeper(t.Context(), leaseclient.KeeperOptions{
				Store: s, Clock: clock, Acquired: s.acquired(300*time.Second, time.Hour), Notices: &notices, OnLost: func(k *leaseclient.Keeper) { told <- k },
			}))
		}
		advance(time.Second)
		clock.Suspend(10 * time.Minute)
		start := time.Now()
		for _, k := range keepers {
			<-k.Lost()
			k.Wait()
			k.Stop(leaseclient.LossReleased)
			if d := time.Since(start); d > 300*time.Millisecond || k.Loss().Reason != leaseclient.LossExpired {
				t.Errorf("lost %v after waking, %+v", d, k.Loss())
			}
		}
		synctest.Wait()
		if len(told) != len(keepers) {
			t.Errorf("%d were told of %d losses", len(told), len(keepers))
		}
		stop()
		<-done
	})
}

func TestKeeperCountsSuspension(t *testing.T) {
	s := &scriptedStore{renew: func(int) error { return &leaseclient.Error{Code: leaseclient.CodeLost} }}
	withKeeper(t, 300*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
		advance(time.Second)
		s.clock.Suspend(10 * time.Minute)
		start := time.Now()
		<-k.Lost()
		if d := time.Since(start); d > 300*time.Millisecond || k.Loss().Reason != leaseclient.LossExpired {
			t.Errorf("lost %v after waking, %+v", d, k.Loss())
		}
	})
}

func TestRenewalThatCameTooLateNeedsAnInspection(t *testing.T) {
	for _, gone := range []bool{false, true} {
		s := &scriptedStore{}
		s.renew = func(int) error { s.clock.Suspend(time.Minute); s.renew = nil; return nil }
		if gone {
			s.inspect = func() error { return &leaseclient.Error{Code: leaseclient.CodeNotFound} }
		}
		withKeeper(t, 30*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
			advance(11 * time.Second)
			if lost := k.Loss().Reason != ""; lost != gone {
				t.Errorf("gone=%v: %+v", gone, k.Loss())
			}
		})
	}
}

func TestKeeperReleasesOnce(t *testing.T) {
	s := &scriptedStore{}
	withKeeper(t, 30*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
		_, err := k.Release(t.Context(), leaseclient.Call{RequestID: "r", Deadline: time.Now().Add(time.Second)})
		require.NoError(t, err)
		<-k.Lost()
		k.Wait()
		if s.released != 1 || k.Loss().Reason != leaseclient.LossReleased || len(s.renewals) != 0 {
			t.Errorf("released %d times, %+v", s.released, k.Loss())
		}
		if _, err := k.Renew(t.Context(), leaseclient.Call{}); leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Errorf("renewed after release: %v", err)
		}
	})
}

// TestLossIsReportedOnTimeDespiteCallsInFlight: a store that does not answer a worker's renewal,
// or the keeper's own, delays nothing, and what it answers later revives nothing.
func TestLossIsReportedOnTimeDespiteCallsInFlight(t *testing.T) {
	s := &scriptedStore{}
	s.renew = func(int) error { advance(2 * time.Minute); return nil }
	withKeeper(t, 30*time.Second, time.Hour, s, func(k *leaseclient.Keeper) {
		start, answer := time.Now(), make(chan error, 1)
		go func() {
			_, err := k.Renew(context.Background(), leaseclient.Call{RequestID: "r", Deadline: time.Now().Add(time.Hour)})
			answer <- err
		}()
		<-k.Lost()
		if took := time.Since(start); took > 31*time.Second {
			t.Errorf("told after %v", took)
		}
		if err := <-answer; leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Errorf("the late answer: %v", err)
		}
	})
}

// TestKeeperReportsEveryRenewal, with its request id and how long it took, the one that ends
// the lease included.
func TestKeeperReportsEveryRenewal(t *testing.T) {
	var told []leaseclient.Attempt
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedStore{clock: &leasetest.Clock{}}
		s.renew = func(n int) error {
			advance(20 * time.Millisecond)
			if n == 2 {
				return &leaseclient.Error{Code: leaseclient.CodeLost}
			}
			return nil
		}
		k := leaseclient.StartKeeper(t.Context(), leaseclient.KeeperOptions{
			Store: s, Clock: s.clock, Acquired: s.acquired(30*time.Second, time.Hour), OnAttempt: func(a leaseclient.Attempt) { told = append(told, a) },
		})
		<-k.Lost()
		k.Wait()
	})
	require.Len(t, told, 2)
	require.NoError(t, told[0].Err, "%+v", told)
	require.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(told[1].Err), "%+v", told)
	for _, a := range told {
		assert.NotEmpty(t, a.RequestID, "%+v", a)
		assert.GreaterOrEqual(t, a.Took, 20*time.Millisecond, "%+v", a)
		assert.Equal(t, "lease_1", a.Lease.LeaseID, "%+v", a)
	}
}
