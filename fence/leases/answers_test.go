package leases

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func only(name string) func(leaseclient.Identity) bool {
	return func(id leaseclient.Identity) bool { return id == target(name) }
}

func TestViewsShowTheLeasesThatAreHeld(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		require.NoError(t, s.Tie(a.Lease.LeaseID, time.Hour, true, x), "tie the lease to its worker")
		k, pooled := s.Keep(a, Terms{}), s.write("b")
		assert.Equal(t, []View{
			{Keeper: k, Announced: true, Heartbeat: time.Hour, Bound: true},
			{Keeper: s.Keeper(pooled.Ref().LeaseID), Announced: true, Pooled: true},
		}, s.All(), "the views")

		for _, down := range []bool{true, false} {
			s.store.link.Down(down)
			passes(ttl / 2)
			v, _ := s.Of(target("a"))
			assert.Equal(t, down, v.Unconfirmed, "the lease is unconfirmed")
			assert.Contains(t, s.happened(), map[bool]string{true: "renewed false", false: "renewed true"}[down], "the listener hears")
		}

		k.Stop(leaseclient.LossExpired)
		for _, name := range []string{"a", "unknown"} {
			_, held := s.Of(target(name))
			assert.False(t, held, "the lease of %s is held", name)
		}
		assert.Equal(t, 1, s.Count(), "the leases that are left")
		assert.Error(t, s.Current(leaseclient.Ref{LeaseID: "unknown"}), "an unknown lease is current")
		assert.False(t, s.WasGiven("unknown") || s.Bind("unknown", x), "an unknown lease")
		assert.False(t, s.Bind(a.Lease.LeaseID, x), "a lost lease is bound")
		assert.False(t, s.Sealed() || s.Recovering(pooled.Ref().LeaseID), "a held lease waits for something")
	})
}

func TestWriteWithoutATargetGetsTheOnlyLeaseOfItsWorker(t *testing.T) {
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

func TestLeaseThatIsLostWhileSealedWasNobodys(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		s.Keep(a, Terms{HandOver: func(lost <-chan struct{}, admit func()) bool {
			assert.Nil(t, s.Keeper(a.Lease.LeaseID), "writes may present the sealed lease")
			s.store.end(target("a"), leaseclient.StateRevoked, "operator", true)
			<-lost
			assert.False(t, s.Sealed(), "a lost lease waits for a worker")
			admit()
			return true
		}})
		s.Held(target("a"))
		assert.False(t, s.WasGiven(a.Lease.LeaseID), "a worker may have begun under the lease")
	})
}

func TestAdoptedLeaseDoesNotEndWithThisSidecar(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		k := s.Keep(s.grant("a"), Terms{Origin: Adopted})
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
			s.Keep(s.grant("a"), Terms{Origin: origin})
			passes(ttl - time.Second)
			assert.Equal(t, renews, len(renewals) > 0, "a lease of origin %d is renewed", origin)
		})
	}
}

// failingGate refuses every write.
type failingGate struct {
	fence.Gate
	err error
}

func (g failingGate) Begin(context.Context, leaseclient.Ref, []leaseclient.Commit) ([]*fence.Accepted, error) {
	return nil, g.err
}

func TestRefusedWriteHearsWhyItsLeaseIsLost(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		lost := &leaseclient.Error{Code: leaseclient.CodeLost}
		refused := func(ref leaseclient.Ref, err error) *leaseclient.Error {
			passes(0)
			_, err = s.Gate(failingGate{err: err}).Begin(t.Context(), ref, nil)
			return leaseclient.AsError(err)
		}
		assert.Same(t, lost, refused(leaseclient.Ref{LeaseID: "unknown"}, lost), "a lease of another process")

		kept := s.keeps("own")
		own := kept.Ref()
		assert.Equal(t, causeEndedAtStore, refused(own, lost).Detail, "the store knows first")
		for _, err := range []*leaseclient.Error{{Code: leaseclient.CodeLost, Detail: "a reason"}, {Code: leaseclient.CodeUnavailable}} {
			assert.Same(t, err, refused(own, err), "an error that needs no explanation")
		}
		s.store.end(target("own"), leaseclient.StateRevoked, "operator", true)
		assert.Equal(t, "an operator has revoked the lease", refused(own, lost).Detail, "the keeper knows")

		h := s.write("written")
		assert.Equal(t, leaseclient.CodeConflict, refused(h.Ref(), lost).Code, "a write can be repeated under the next lease")
		h.Release(fence.LingerNone)
		assert.Equal(t, "the lease was released before this write", refused(h.Ref(), lost).Detail, "a lease for writes")

		j := s.job(policy.Decision{})
		j.Done()
		assert.Equal(t, causeJobOver, refused(j.Ref(), lost).Detail, "a job that is done")
		j = s.job(policy.Decision{})
		s.store.end(target("a"), leaseclient.StateRevoked, "operator", true)
		assert.Contains(t, refused(j.Ref(), lost).Detail, "revoked", "a job whose lease was taken away")
	})
}

func TestJobThatRunsOutOfTimeIsWarnedAndHearsOfItsLimit(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		j := s.job(policy.Decision{})
		s.begin(j.Ref())
		s.requireLeaseAfter(hold+time.Second/10, "a", "1 released") // although a commit is open
		assert.Contains(t, s.happened(), "ends in 9.5s", "the warning")
		_, err := s.Gate(s.gate).Begin(t.Context(), j.Ref(), oneCommit())
		assert.ErrorContains(t, err, "FENCERIDER_LEND_HOLD", "the refusal")
	})
}

func TestWorkersAreToldOnceOfTheEndOfALeasesLongestLife(t *testing.T) {
	for name, c := range map[string]struct {
		expiring time.Duration
		want     []string
	}{
		"as configured":            {time.Second, []string{"ends in 1s"}},
		"at most half of the life": {time.Hour, []string{"ends in 2s"}},
		"never":                    {0, nil},
	} {
		watching(t, func(t *testing.T, s *watched) {
			s.opts.Expiring, s.opts.Pool.Hold, s.opts.Pool.TTL = c.expiring, 4*time.Second, 4*time.Second
			s.write("a")
			passes(5 * time.Second)
			warnings := slices.DeleteFunc(s.happened(), func(event string) bool { return !strings.HasPrefix(event, "ends in") })
			assert.ElementsMatch(t, c.want, warnings, name)
		})
	}
}

func TestPoolUsesAWorkersLeaseAndLeavesItAlone(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		own := s.keeps("a")
		h := s.uses(fence.PoolRequest{})
		assert.Equal(t, own.Ref(), h.Ref(), "the lease of the job")
		h.Release(fence.LingerNone)
		for _, id := range []string{own.LeaseID, "unknown"} {
			assert.False(t, s.Timed(id), "the lease ends with the time of a job")
			s.Expire(id)
		}
		s.requireLeaseAfter(time.Second, "a", "1 active")
	})
}

func TestPassiveSidecarAcquiresNoLease(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.write("held")
		assert.False(t, s.SetPassive(true), "the sidecar was passive before")
		_, err := s.asks(fence.PoolRequest{})
		assert.ErrorContains(t, err, Passive, "a new lease")
		s.write("held")
	})
}

func TestPoolAcquiresNothingForACallerThatIsGone(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := s.Acquire(ctx, fence.PoolRequest{Identity: target("a")})
		assert.Equal(t, leaseclient.CodeConflict, leaseclient.CodeOf(err), "the caller has given up")
		s.EndPool()
		_, err = s.asks(fence.PoolRequest{})
		assert.ErrorContains(t, err, ShuttingDown, "the pool has ended")
		s.requireLeaseAfter(time.Second, "a", "0 ")
	})
}

func TestCallerHearsWhenItsTargetIsBusy(t *testing.T) {
	const never = time.Duration(-1)
	leaves := func(s *watched) { h := s.write("a"); s.begin(h.Ref()); h.Release(fence.LingerNone) }
	for name, c := range map[string]struct {
		before      func(*watched)
		busy, waits time.Duration
	}{
		"a free target":        {func(*watched) {}, never, roundTrip},
		"an idle lease":        {func(s *watched) { s.write("a").Release(fence.LingerIdle) }, never, roundTrip},
		"another sidecar":      {func(s *watched) { s.another(nil).write("a") }, roundTrip, 10 * time.Second},
		"another job":          {func(s *watched) { s.uses(fence.PoolRequest{}) }, 0, 10 * time.Second},
		"a write that goes on": {func(s *watched) { s.write("a") }, 250 * time.Millisecond, 10 * time.Second},
		"a release that waits": {func(s *watched) { s.opts.Drain = time.Minute; leaves(s) }, 250 * time.Millisecond, 10 * time.Second},
		"a settlement": {func(s *watched) {
			s.opts.Settler = slowSettler{s.gate, time.Second / 2}
			s.changeStore(changedStore{acquired: func(a *leaseclient.Acquired) { a.Settled = false }})
		}, roundTrip + 250*time.Millisecond, roundTrip + time.Second/2},
	} {
		watching(t, func(t *testing.T, s *watched) {
			c.before(s)
			start, busy := time.Now(), never
			_, err := s.asks(fence.PoolRequest{OnBusy: func() {
				if busy == never {
					busy = time.Since(start)
				}
			}})
			assert.Equal(t, c.busy, busy, "%s: when the caller hears", name)
			assert.Equal(t, c.waits, time.Since(start), "%s: the wait", name)
			assert.Equal(t, c.waits == 10*time.Second, leaseclient.CodeOf(err) == leaseclient.CodeConflict, "%s: %v", name, err)
		})
	}
}

func TestCallersShareOneAcquisition(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		go s.write("a")
		passes(0)
		_, err := s.asks(fence.PoolRequest{ForWrite: true, NoWait: true})
		assert.ErrorIs(t, err, fence.ErrBusy, "a caller that must not wait")
		ctx, cancel := context.WithTimeout(t.Context(), roundTrip/2)
		defer cancel()
		_, err = s.Acquire(ctx, fence.PoolRequest{Identity: target("a")})
		assert.Equal(t, leaseclient.CodeConflict, leaseclient.CodeOf(err), "a caller that gives up")
		assert.EqualValues(t, 1, s.write("a").Ref().Token, "the token of a caller that waits")
	})
}

func TestJobGetsNoLeaseUnderWhichItCannotWrite(t *testing.T) {
	for code, change := range map[leaseclient.Code]func(*leaseclient.Acquired){
		leaseclient.CodeUnavailable: func(a *leaseclient.Acquired) { a.Unregistered = true },
		leaseclient.CodeConflict:    func(a *leaseclient.Acquired) { a.Settled = false },
	} {
		watching(t, func(t *testing.T, s *watched) {
			s.opts.Settler = slowSettler{s.gate, time.Hour}
			s.changeStore(changedStore{acquired: change})
			_, err := s.asks(fence.PoolRequest{})
			assert.Equal(t, code, leaseclient.CodeOf(err), "the job's error")
			s.requireLeaseAfter(0, "a", "1 released")
			s.write("a") // the gate gives a write its own answer
		})
	}
}

func TestLeaseThatIsLostDuringSettlementIsReplaced(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.opts.Settler = slowSettler{s.gate, time.Hour}
		s.changeStore(changedStore{acquired: func(a *leaseclient.Acquired) { a.Settled = a.Lease.Token > 1 }})
		time.AfterFunc(time.Second/10, func() { s.store.end(target("a"), leaseclient.StateReleased, "recovery", true) })
		start := time.Now()
		assert.EqualValues(t, 2, s.write("a").Ref().Token, "the token of the write")
		assert.Less(t, time.Since(start), s.opts.Settle, "the settlement goes on without its lease")
		assert.Zero(t, s.logged("not finished yet"), "warnings about the lost lease")
	})
}

func TestLifetimeOfALeaseOfThePool(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.opts.Pool.Ceiling, s.opts.Pool.TTL = time.Hour, time.Hour
		for asked, want := range map[time.Duration]time.Duration{0: hold, 2 * hold: 2 * hold, 2 * time.Hour: time.Hour} {
			h := s.uses(fence.PoolRequest{Lifetime: asked})
			l := s.store.latest(target("a"))
			assert.Equal(t, want.Milliseconds(), l.MaxLifetimeMillis, "the lifetime for a request of %v", asked)
			assert.Equal(t, hold, l.TTL(), "the TTL")
			h.Release(fence.LingerNone)
		}
	})
}

func TestLeaseGetsNoNewUseShortlyBeforeItsEnd(t *testing.T) {
	for life, young := range map[time.Duration]time.Duration{8 * time.Second: 6 * time.Second, 24 * time.Second: 19 * time.Second} {
		watching(t, func(t *testing.T, s *watched) {
			s.opts.Pool.Hold, s.opts.Pool.TTL = life, life
			// The store has granted the lease a second before its answer, as to a repeated request.
			s.changeStore(changedStore{acquired: func(a *leaseclient.Acquired) { a.Now = a.Now.Add(time.Second) }})
			shared := fence.PoolRequest{Shared: true, NoWait: true, Lifetime: time.Hour}
			s.uses(shared)
			passes(young - time.Second - roundTrip - 1)
			s.uses(shared)
			passes(1)
			_, err := s.asks(shared)
			assert.ErrorIs(t, err, fence.ErrBusy, "a job after %v of %v", young, life)
			s.uses(fence.PoolRequest{ForWrite: true, NoWait: true}) // the jobs may need their writes
		})
	}
}

func TestSharedLeaseLastsUntilItsLastJobEnds(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		shared := fence.PoolRequest{Shared: true, NoWait: true}
		first, second := s.uses(shared), s.uses(shared)
		s.write("a").Release(fence.LingerIdle)
		first.Release(fence.LingerNone)
		third := s.uses(shared)
		second.Release(fence.LingerNone)
		s.requireLeaseAfter(0, "a", "1 active")
		third.Release(fence.LingerNone)
		s.requireLeaseAfter(0, "a", "1 released")
	})
}

func TestLeaseThatCameWithAMessage(t *testing.T) {
	came := func(s *watched) fence.PoolRequest {
		return fence.PoolRequest{MessageLease: policy.MessageLease{LeaseID: s.grant("a").Lease.LeaseID}}
	}
	watching(t, func(t *testing.T, s *watched) {
		r := came(s)
		h := s.uses(r)
		assert.Equal(t, r.MessageLease.LeaseID, h.Ref().LeaseID, "the current lease is adopted")
		assert.False(t, s.Timed(h.Ref().LeaseID), "the lease ends with the time of its job")
		assert.Zero(t, s.logged("is not adopted"), "lines about a failed adoption")

		s.Keeper(h.Ref().LeaseID).Stop(leaseclient.LossBackendUnavailable)
		h.Release(fence.LingerNone)
		passes(0)
		assert.Equal(t, h.Ref(), s.uses(r).Ref(), "the store has the last word on a lease that was given up")
	})
	watching(t, func(t *testing.T, s *watched) {
		r := came(s)
		s.store.end(target("a"), leaseclient.StateReleased, "recovery", false)
		assert.EqualValues(t, 2, s.uses(r).Ref().Token, "a lease that has ended is replaced")
		assert.Equal(t, []string{"adoption fails"}, s.happened(), "the audit")
		assert.Equal(t, 1, s.logged("is not adopted"), "lines about the failed adoption")
	})
	for code, replaced := range map[leaseclient.Code]bool{leaseclient.CodeConflict: true, leaseclient.CodeUnavailable: false} {
		watching(t, func(t *testing.T, s *watched) {
			s.changeStore(changedStore{adopt: &leaseclient.Error{Code: code}})
			_, err := s.asks(fence.PoolRequest{MessageLease: policy.MessageLease{LeaseID: "lease_other", Token: 1}})
			assert.Equal(t, replaced, err == nil, "a lease is acquired after %s: %v", code, err)
		})
	}
	watching(t, func(t *testing.T, s *watched) {
		s.uses(fence.PoolRequest{}).Release(fence.LingerNone)
		s.opts.Pool.Adopt = false
		s.uses(fence.PoolRequest{Shared: true, MessageLease: policy.MessageLease{LeaseID: "lease_one", Token: 1}})
		s.uses(fence.PoolRequest{Shared: true, NoWait: true, MessageLease: policy.MessageLease{LeaseID: "lease_two", Token: 1}})
		assert.Equal(t, []string{"release of a"}, s.happened(), "nothing is adopted without a lease, or without the setting")
	})
}

func TestLatestLeaseOfOthers(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		latest := func(why, want string) {
			t.Helper()
			passes(0)
			id, err := s.LatestOfOthers(t.Context(), target("a"))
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
		_, err := s.LatestOfOthers(t.Context(), target("a"))
		assert.ErrorIs(t, err, broken, "the history cannot be read")
		s.store.link.Down(true)
		_, err = s.LatestOfOthers(t.Context(), target("a"))
		assert.True(t, err != nil && !errors.Is(err, broken), "the store is unreachable: %v", err)
	})
}

func TestRepeatedRequestRevivesNoLostLease(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		a := s.grant("a")
		k := s.Keep(a, Terms{})
		k.Stop(leaseclient.LossExpired)
		passes(0)
		assert.Same(t, k, s.Keep(a, Terms{}), "the keeper of the repeated request")
	})
}

func TestLostLeaseOfThePoolIsRememberedForItsWrites(t *testing.T) {
	for _, writing := range []bool{true, false} {
		watching(t, func(t *testing.T, s *watched) {
			h := s.write("a")
			s.store.end(target("a"), leaseclient.StateReleased, "recovery", true)
			<-h.Lost()
			if !writing {
				h.Release(fence.LingerIdle)
			}
			s.write("a")
			_, known := s.Named(h.Ref().LeaseID)
			assert.Equal(t, writing, known, "the lease is known beside the next one")
		})
	}
}

// endingWatcher pushes no notice. It ends with its error, at once or with its context.
type endingWatcher struct {
	atOnce bool
	err    error
}

func (endingWatcher) ReportContention(context.Context, string, string) error { return nil }

func (w endingWatcher) WatchContention(ctx context.Context, _ func(leaseclient.Notice), _ func(string, string)) error {
	if !w.atOnce {
		<-ctx.Done()
	}
	return w.err
}

func TestLogSaysWhenNoticesEndBeforeTheManager(t *testing.T) {
	for w, warnings := range map[endingWatcher]int{{true, io.EOF}: 1, {false, io.EOF}: 0} {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			m := NewManager(Options{Watcher: w, Audit: &watched{}, Clock: &leasetest.Clock{}, Logger: zap.New(core)})
			m.Start(m.ctx, nil)
			synctest.Wait()
			m.Close()
			m.Wait()
			assert.Equal(t, warnings, logs.Len(), "the warnings after %+v", w)
		})
	}
}

func TestJobDoesNotJoinTheLeaseOfWrites(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.write("a").Release(fence.LingerIdle)
		assert.EqualValues(t, 2, s.uses(fence.PoolRequest{Shared: true}).Ref().Token, "the token of the job")
	})
}
