package leases

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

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
		_, err := s.Acquire(ctx, fence.PoolRequest{Identity: identityOf("a")})
		assert.Equal(t, leaseclient.CodeConflict, leaseclient.CodeOf(err), "the caller has given up")
		s.StopPool()
		_, err = s.asks(fence.PoolRequest{})
		assert.ErrorContains(t, err, ShuttingDown, "the pool has ended")
		s.requireLeaseAfter(time.Second, "a", "0 ")
	})
}

func TestCallerIsNotifiedWhenKeyIsBusy(t *testing.T) {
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
		"a release that waits": {func(s *watched) { s.opts.DrainTimeout = time.Minute; leaves(s) }, 250 * time.Millisecond, 10 * time.Second},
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
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { s.write("a") })
		passes(0)
		_, err := s.asks(fence.PoolRequest{ForWrite: true, NoWait: true})
		assert.ErrorIs(t, err, fence.ErrBusy, "a caller that must not wait")
		ctx, cancel := context.WithTimeout(t.Context(), roundTrip/2)
		defer cancel()
		_, err = s.Acquire(ctx, fence.PoolRequest{Identity: identityOf("a")})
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
		time.AfterFunc(time.Second/10, func() { s.store.end(identityOf("a"), leaseclient.StateReleased, "recovery", true) })
		start := time.Now()
		assert.EqualValues(t, 2, s.write("a").Ref().Token, "the token of the write")
		assert.Less(t, time.Since(start), s.opts.SettleTimeout, "the settlement goes on without its lease")
		assert.Zero(t, s.logged("earlier leases are still pending"), "warnings about the lost lease")
	})
}
