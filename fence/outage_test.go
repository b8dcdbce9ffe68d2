package fence

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// outage has the store refuse every call of some kinds, and counts the calls of the first kind.
func (l *tap) outage(kinds ...string) *atomic.Int64 {
	var calls atomic.Int64
	l.fault = func(op string) (fails, done bool) {
		if op == kinds[0] {
			calls.Add(1)
		}
		return slices.Contains(kinds, op), false
	}
	return &calls
}

// The worker keeps writing, and each of its Begins carries the ending and brings it back.
func TestOutcomeIsRepeatedAboutEveryTwoSecondsDuringAnOutage(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		as, err := c.Begin(t.Context(), log.under(1), publishesOnce("c1"))
		require.NoError(t, err)
		ends := log.outage("end", "begin")
		c.End(as[0], leaseclient.OutcomeConfirmed)
		advance(10 * time.Second)
		ends.Store(0)
		for range 200 {
			_, err := c.Begin(t.Context(), log.under(1), publishesOnce("c2"))
			require.Error(t, err)
			advance(100 * time.Millisecond)
		}
		assert.InDelta(t, 12, ends.Load(), 3, "calls in 20 s")
	})
}

func TestSettlementIsRepeatedAboutEverySecondAndReportsEachFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(tap).attach(t)
		var reported atomic.Int64
		c, _ := runs(t, Options{Log: log, Clock: log.options.Clock, SweepInterval: -1, Events: Events{
			Failed: func(string, error) { reported.Add(1) },
		}})
		as := begin(t, c, log.lease(1), "c1")
		claims := log.outage("claim")
		c.Abandon(as...)
		advance(20 * time.Second)
		synctest.Wait()
		assert.InDelta(t, 26, claims.Load(), 6, "claims in 20 s")
		assert.Equal(t, claims.Load(), reported.Load(), "reported failures")
		assert.Equal(t, []string{"x lease_store 20s"}, blockedTimes(c))
	})
}

func TestForgottenCommitIsOfferedToAFailingStoreOnceASecond(t *testing.T) {
	log := &tap{}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		begin(t, c, log.lease(1), "kept")
		restore := log.server.Backup()
		forgotten := begin(t, c, log.lease(1), "forgotten")
		restore()
		log.reconnect()
		begins := log.outage("begin")
		c.Abandon(forgotten...)
		advance(2500 * time.Millisecond)
		assert.EqualValues(t, 3, begins.Load())
	})
}

func TestFailingTakeoverStopsWhenNobodyWaitsForIt(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		claims := log.outage("claim")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, c.SettleBefore(ctx, log.under(1)))
		advance(2 * settleRetryMax)
		claims.Store(0)
		advance(time.Minute)
		assert.Zero(t, claims.Load(), "further claims")
	})
}

// Only a call of its own can bring the first ending to the store, because the store must record its outcome.
func TestBeginCarriesNoOutcomePastAnEarlierOne(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		as, err := c.Begin(t.Context(), log.under(1), append(publishes("c1"), publishesOnce("c2")...))
		require.NoError(t, err)
		log.outage("end")
		for _, a := range as {
			c.End(a, leaseclient.OutcomeConfirmed)
			synctest.Wait()
		}
		log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
			assert.Empty(t, r.Endings)
			return nil
		}
		begin(t, c, log.lease(1), "c3")
	})
}

// A Begin may learn of further commits of another writer while a takeover is already running.
func TestTakeoverDoesNotCoverALaterPositionOfItsLease(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		ref, end := log.under(1), time.Now().Add(time.Second)
		log.fault = func(string) (fails, done bool) { return time.Now().Before(end), false }
		go func() { assert.NoError(t, c.SettleBefore(t.Context(), ref)) }()
		synctest.Wait()
		q := c.retainQueue(ref.LockKey)
		defer c.releaseQueue(q)
		covered, err := c.settleOthers(t.Context(), q, ref, math.MaxUint64)
		require.NoError(t, err)
		assert.False(t, covered)
		synctest.Wait()
	})
}
