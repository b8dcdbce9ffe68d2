package fence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// callLog accepts everything, and notes each call with its time and the number of its endings.
type callLog struct {
	leaseclient.CommitLog
	start time.Time
	mu    sync.Mutex
	calls []string
}

func (l *callLog) record(call string, outcomeList []leaseclient.Ending) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, fmt.Sprintf("%s+%d@%d", call, len(outcomeList), time.Since(l.start).Milliseconds()))
}

func (l *callLog) Begin(_ context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	l.record("begin", r.Endings)
	return &leaseclient.Begun{Commits: []leaseclient.BegunCommit{{Receipt: "receipt"}}, Ended: true}, nil
}

func (l *callLog) End(_ context.Context, _, _ string, outcomeList []leaseclient.Ending) error {
	l.record("end", outcomeList)
	return nil
}

// A job writes, pauses, and writes again. Its second commit ends 3 ms after the job.
func TestOutcomeBatchPiggybacksOnNextCallOfJob(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name     string
		pause    time.Duration
		outcome  leaseclient.Outcome
		released bool
		want     string
	}{
		{"quick job", 19 * time.Millisecond, leaseclient.OutcomeConfirmed, true, "begin+0@0 begin+1@19 release+1@22"},
		{"slow job", time.Second, leaseclient.OutcomeConfirmed, true, "begin+0@0 end+1@20 begin+0@1000 release+1@1003"},
		{"refused writes", time.Millisecond, leaseclient.OutcomeRefused, true, "begin+0@0 end+1@0 begin+0@1 end+1@4 release+0@4"},
		{"failed release", time.Millisecond, leaseclient.OutcomeConfirmed, false, "begin+0@0 begin+1@1 release+1@4 end+1@4"},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := &callLog{start: time.Now()}
			c, err := New(Options{Log: log, SweepInterval: -1})
			require.NoError(t, err)
			go func() { _ = c.Run(t.Context()) }()
			begin := func() *Accepted {
				as, err := c.Begin(t.Context(), leaseclient.Ref{LockKey: "lock"}, []leaseclient.Commit{{ID: leaseclient.NewID("commit"), Once: true}})
				require.NoError(t, err)
				return as[0]
			}
			g := c.BatchOutcomes("lock")
			defer g.Stop()
			c.End(begin(), tc.outcome)
			<-time.After(tc.pause)
			last := begin()
			time.AfterFunc(3*time.Millisecond, func() { c.End(last, tc.outcome) })
			g.FlushWith(t.Context(), func(outcomeList []leaseclient.Ending) bool {
				log.record("release", outcomeList)
				return tc.released
			})
			if err := c.Drain(t.Context()); err != nil || strings.Join(log.calls, " ") != tc.want {
				t.Errorf("%s: %v %v, want %s", tc.name, log.calls, err, tc.want)
			}
		})
	}
}

// The endings of a busy lock rest after a call. A write ends in that rest, alone or while a Begin has other endings.
func TestOutcomeOfFailedWriteIsNotDelayed(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		outcome leaseclient.Outcome
		begin   bool
		want    string
	}{
		{leaseclient.OutcomeConfirmed, false, "end+16@0 end+2@20"},
		{leaseclient.OutcomeRefused, false, "end+16@0 end+2@0"},
		{leaseclient.OutcomeCancelled, true, "end+16@0 end+1@0"},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := &callLog{start: time.Now()}
			c, err := New(Options{Log: log, SweepInterval: -1})
			require.NoError(t, err)
			go func() { _ = c.Run(t.Context()) }()
			end := func(o leaseclient.Outcome, n int) {
				c.outcomes.add("lock", slices.Repeat([]leaseclient.Ending{{Outcome: o, Forget: true}}, n), outcomeWaiter{})
				synctest.Wait()
			}
			end(leaseclient.OutcomeConfirmed, busyOutcomeBatch)
			end(leaseclient.OutcomeConfirmed, 1)
			lent := 0
			if tc.begin {
				lent = len(c.outcomes.piggyback("lock"))
			}
			end(tc.outcome, 1)
			c.outcomes.finishPiggyback("lock", lent, true)
			if err := c.Drain(t.Context()); err != nil || strings.Join(log.calls, " ") != tc.want {
				t.Errorf("%s: %v %v, want %s", tc.outcome, log.calls, err, tc.want)
			}
		})
	}
}

func TestOutcomePiggybackedOnRefusedBeginIsResent(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		defer c.BatchOutcomes(log.lease(1).LockKey).Stop()
		as, err := c.Begin(t.Context(), log.under(1), publishesOnce("c1"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		along := 0
		log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
			along = len(r.Endings)
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
		}
		if _, err := c.Begin(t.Context(), log.under(1), publishesOnce("c2")); err == nil || along != 1 {
			t.Fatalf("a Begin with %d endings: %v", along, err)
		}
		advance(time.Second)
		if n := log.left(); n != 0 {
			t.Errorf("%d commits are still in the log", n)
		}
	})
}

// The endings of a busy lock rest after a call. A Begin takes one of them along, and no Begin follows.
func TestOutcomeWaitsForTheNextBeginFor20ms(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &callLog{start: time.Now()}
		c, err := New(Options{Log: log, SweepInterval: -1})
		require.NoError(t, err)
		go func() { _ = c.Run(t.Context()) }()
		for _, n := range []int{busyOutcomeBatch, 1} {
			c.outcomes.add("lock", slices.Repeat([]leaseclient.Ending{{Outcome: leaseclient.OutcomeConfirmed, Forget: true}}, n), outcomeWaiter{})
			synctest.Wait()
		}
		as, err := c.Begin(t.Context(), leaseclient.Ref{LockKey: "lock"}, publishesOnce("c1"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		const want = "end+16@0 begin+1@0 end+1@20"
		if err := c.Drain(t.Context()); err != nil || strings.Join(log.calls, " ") != want {
			t.Errorf("%v %v, want %s", log.calls, err, want)
		}
	})
}

func TestOutcomeCarriesItsReceipt(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		as, err := c.Begin(t.Context(), log.under(1), publishesOnce("c1"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		if err := c.Drain(t.Context()); err != nil || len(log.ended) != 1 || log.ended[0].Receipt == "" || !log.ended[0].Forget {
			t.Errorf("the store has got %+v: %v", log.ended, err)
		}
	})
}

func TestOutcomeQueueDropsIdleLocksAndBoundsRecentOutcomes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _ := runs(t, Options{Log: &callLog{}, SweepInterval: -1})
		confirmed := slices.Repeat([]leaseclient.Ending{{Outcome: leaseclient.OutcomeConfirmed, Forget: true}}, busyOutcomeBatch)
		for n := range 2 * maxRecentOutcomes / busyOutcomeBatch {
			key := fmt.Sprint("lock", n)
			var g *OutcomeBatch
			if n%2 == 0 {
				g = c.BatchOutcomes(key)
			}
			c.outcomes.add(key, confirmed, outcomeWaiter{})
			g.Stop()
		}
		require.NoError(t, c.Drain(t.Context()))
		advance(2 * piggybackDelay)
		c.outcomes.mu.Lock()
		locks, outcomes := len(c.outcomes.locks), len(c.outcomes.recent)
		c.outcomes.mu.Unlock()
		require.Zero(t, locks, "records of locks")
		require.Equal(t, maxRecentOutcomes, outcomes, "outcomes")
	})
}

func TestOutcomeBatchIsIdleOnlyWithoutCommits(t *testing.T) {
	log, r := newTurnstile(), &recorder{}
	tapped(t, &log.tap, r, func(t *testing.T, c *Coordinator) {
		log.open, r.blocked = make(chan struct{}), make(chan struct{})
		l := log.lease(1)
		g := c.BatchOutcomes(l.LockKey)
		defer g.Stop()
		assert.True(t, g.Idle(), "before the first commit")
		got := queued(t, c, asks(t.Context(), c, l.Ref(), "c1"))
		assert.False(t, g.Idle(), "during a Begin")
		close(log.open)
		synctest.Wait()
		second := begin(t, c, l, "c2")[0]
		got()
		assert.False(t, g.Idle(), "while one of two commits is open")
		c.End(second, leaseclient.OutcomeConfirmed)
		assert.True(t, g.Idle(), "after both have ended")
		c.Abandon(begin(t, c, l, "c3")...)
		assert.False(t, g.Idle(), "during a settlement")
	})
}

func TestReleaseWaitsForAnOpenCommitForHalfASecond(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		g := c.BatchOutcomes(log.lease(1).LockKey)
		defer g.Stop()
		begin(t, c, log.lease(1), "c1")
		start := time.Now()
		g.FlushWith(t.Context(), func([]leaseclient.Ending) bool { return true })
		assert.Equal(t, 500*time.Millisecond, time.Since(start))
	})
}

func TestNilOutcomeBatchDoesNotDelayRelease(t *testing.T) {
	var g *OutcomeBatch
	released := false
	g.FlushWith(t.Context(), func([]leaseclient.Ending) bool { released = true; return true })
	assert.True(t, released)
	assert.False(t, g.Idle(), "a lock without a gathering counts as idle")
}

// The next job of a lock may begin before the last one has stopped its gathering.
func TestOnlyStoppingLatestBatchFlushesDelayedOutcomes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &callLog{start: time.Now()}
		c, _ := runs(t, Options{Log: log, SweepInterval: -1})
		earlier, latest := c.BatchOutcomes("lock"), c.BatchOutcomes("lock")
		as, err := c.Begin(t.Context(), leaseclient.Ref{LockKey: "lock"}, publishesOnce("c1"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		earlier.Stop()
		advance(5 * time.Millisecond)
		latest.Stop()
		require.NoError(t, c.Drain(t.Context()))
		earlier.Stop()
		assert.Equal(t, []string{"begin+0@0", "end+1@5"}, log.calls)
	})
}

// slowEnds takes 7 ms for each call with endings.
type slowEnds struct{ *callLog }

func (l slowEnds) End(ctx context.Context, lockKey, claimer string, outcomeList []leaseclient.Ending) error {
	advance(7 * time.Millisecond)
	return l.callLog.End(ctx, lockKey, claimer, outcomeList)
}

// The store would refuse a release that overtakes an ending.
func TestReleaseWaitsForOutcomesThatAreInFlight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &callLog{start: time.Now()}
		c, _ := runs(t, Options{Log: slowEnds{log}, SweepInterval: -1})
		g := c.BatchOutcomes("lock")
		defer g.Stop()
		as, err := c.Begin(t.Context(), leaseclient.Ref{LockKey: "lock"}, publishesOnce("c1"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeRefused)
		g.FlushWith(t.Context(), func(outcomeList []leaseclient.Ending) bool {
			log.record("release", outcomeList)
			return true
		})
		assert.Equal(t, []string{"begin+0@0", "end+1@7", "release+0@7"}, log.calls)
	})
}

func TestOutcomesAreDelayedOnlyForBusyLockWithoutBacklog(t *testing.T) {
	t.Parallel()
	for first, want := range map[int]string{
		busyOutcomeBatch - 1: "end+15@0 end+1@0", maxOutcomeBatch - 1: "end+255@0 end+1@20", maxOutcomeBatch: "end+256@0 end+1@0",
	} {
		synctest.Test(t, func(t *testing.T) {
			log := &callLog{start: time.Now()}
			c, _ := runs(t, Options{Log: log, SweepInterval: -1})
			for _, n := range []int{first, 1} {
				c.outcomes.add("lock", slices.Repeat([]leaseclient.Ending{{Outcome: leaseclient.OutcomeConfirmed, Forget: true}}, n), outcomeWaiter{})
				synctest.Wait()
			}
			require.NoError(t, c.Drain(t.Context()))
			assert.Equal(t, want, strings.Join(log.calls, " "))
		})
	}
}
