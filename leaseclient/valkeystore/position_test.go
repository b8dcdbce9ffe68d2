package valkeystore

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// backlogFixture is the order of one lock's jobs in a real store.
type backlogFixture struct {
	*fixture
	t     *testing.T
	id    leaseclient.Identity
	start time.Time
}

func newBacklogFixture(t *testing.T) *backlogFixture {
	t.Helper()
	return &backlogFixture{fixture: newFixture(t), t: t, id: testIdentity("line"), start: time.Now().Add(-time.Hour)}
}

// minute returns a time of delivery.
func (l *backlogFixture) minute(n int) time.Time { return l.start.Add(time.Duration(n) * time.Minute) }

func (l *backlogFixture) report(r leaseclient.TurnReport) []leaseclient.ReturnedJob {
	l.t.Helper()
	r.Identity = l.id
	claimed, err := l.ReportTurn(l.t.Context(), r)
	require.NoError(l.t, err, "report")
	return claimed
}

// addWaiter gives a waiter a place that lasts for the whole test.
func (l *backlogFixture) addWaiter(waiter string, minute int) {
	l.t.Helper()
	l.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: waiter, Since: l.minute(minute)}})
	l.setExpiry(waiter, minute, time.Now().Add(time.Minute))
}

// setExpiry sets the end of a waiter's place.
func (l *backlogFixture) setExpiry(waiter string, minute int, end time.Time) {
	l.raw(l.t, "HSET", l.key(l.t, "turns", l.id), "w:"+waiter, fmt.Sprint(l.storeMicros(l.minute(minute)), " ", end.UnixMilli()))
}

// granted reports whether an acquisition succeeds, and releases its lease.
func (l *backlogFixture) granted(position *leaseclient.Turn) bool {
	l.t.Helper()
	r := acquireRequest(l.id, "a")
	r.Turn = position
	a, err := l.Acquire(l.t.Context(), r)
	if err != nil {
		wantCode(l.t, err, leaseclient.CodeConflict)
		return false
	}
	l.release(l.t, a.Lease)
	return true
}

func (l *backlogFixture) position(waiter string, minute int) *leaseclient.Turn {
	return &leaseclient.Turn{Waiter: waiter, Since: l.minute(minute)}
}

func TestFreeLockGoesToTheEarliestJob(t *testing.T) {
	t.Parallel()
	l := newBacklogFixture(t)
	l.addWaiter("a", 1)
	l.addWaiter("b", 2)
	for name, c := range map[string]struct {
		turn *leaseclient.Turn
		want bool
	}{
		"the first waiter":             {l.position("a", 1), true},
		"the second waiter":            {l.position("b", 2), false},
		"a later job of the first one": {l.position("a", 3), false},
		"an earlier job":               {l.position("c", 0), true},
		"a caller without a turn":      {nil, true},
	} {
		if got := l.granted(c.turn); got != c.want {
			t.Errorf("%s: granted is %v", name, got)
		}
	}
	l.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: "a"}})
	if !l.granted(l.position("b", 2)) {
		t.Error("the second waiter waits for a place that was given up")
	}
	l.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: "b"}})
	if l.exists(t, l.key(t, "turns", l.id)) {
		t.Error("a key stays without a waiter")
	}
}

func TestJobThatNobodyReportsIsWaitedForOnce(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*backlogFixture){
		"its sidecar is silent": func(l *backlogFixture) { l.setExpiry("a", 1, time.Now().Add(-time.Minute)) },
		"the clock was ahead":   func(l *backlogFixture) { l.setExpiry("a", 1, time.Now().Add(time.Hour)) },
		"it is in its queue": func(l *backlogFixture) {
			l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: "ab", Since: l.minute(1)}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newBacklogFixture(t)
			leave(l)
			if l.granted(l.position("b", 2)) {
				t.Error("a later job has not waited")
			}
			leasetest.Eventually(t, "the later job goes on", func() bool { return l.granted(l.position("b", 2)) })
			if !l.granted(l.position("b", 3)) {
				t.Error("the next job waits again")
			}
		})
	}
}

// newVirtualBacklogFixture is newBacklogFixture for a test in virtual time.
func newVirtualBacklogFixture(t *testing.T) *backlogFixture {
	t.Helper()
	link := leasetest.NewValkey(t).Link(t)
	s, err := Open(Options{URL: "valkey://valkey.invalid:1", Dial: link.Dial, Clock: &leasetest.Clock{}, TrustHistory: true})
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	_, err = s.Init(t.Context(), InitOptions{Shards: 1})
	require.NoError(t, err)
	return &backlogFixture{fixture: &fixture{Store: s}, t: t, id: testIdentity("line"), start: time.Now().Add(-time.Hour)}
}

func TestClaimRestartsTheGracePeriodExceptInALongScatteredBacklog(t *testing.T) {
	for _, c := range []struct {
		jobs                 int
		scattered, overtakes bool
	}{{maxScatteredTurns - 1, true, false}, {maxScatteredTurns, true, true}, {maxScatteredTurns, false, false}} {
		synctest.Test(t, func(t *testing.T) {
			l := newVirtualBacklogFixture(t)
			for i := range c.jobs {
				l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: fmt.Sprint(i), Since: l.minute(i)}}})
			}
			require.False(t, l.granted(l.position("b", 1)))
			time.Sleep(time.Minute) // virtual time

			l.report(leaseclient.TurnReport{Turn: *l.position("b", 2), Claims: []string{"2"}, Scattered: c.scattered})
			require.Equal(t, c.overtakes, l.granted(l.position("b", 2)), "%+v", c)
		})
	}
}

func TestMissingJobIsReportedOnlyUntilTheWaiterHasMadeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newVirtualBacklogFixture(t)
		toldAfter := func(d time.Duration) bool {
			time.Sleep(d) // virtual time
			r := acquireRequest(l.id, "a")
			r.Turn = l.position("b", 2)
			_, err := l.Acquire(t.Context(), r)
			wantCode(t, err, leaseclient.CodeConflict)
			return errors.Is(err, leaseclient.ErrJobMissing)
		}

		l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: "ab", Since: l.minute(1)}}})
		require.False(t, toldAfter(0))
		require.False(t, toldAfter(400*time.Millisecond), "the queue may still deliver the earlier job")
		require.True(t, toldAfter(200*time.Millisecond))

		// The later job goes back to its queue, and arrives again before the missing one.
		l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: "cd", Since: l.minute(2)}}})
		l.report(leaseclient.TurnReport{Turn: *l.position("b", 2), Claims: []string{"cd"}})
		require.False(t, toldAfter(0))
		require.False(t, toldAfter(time.Second), "it would make room for ever")

		time.Sleep(2 * time.Second) // virtual time
		require.True(t, l.granted(l.position("b", 2)))
	})
}

func TestRequeueMarkerIsClaimedOnce(t *testing.T) {
	t.Parallel()
	l := newBacklogFixture(t)
	earlier := leaseclient.ReturnedJob{Digest: "ab", Since: l.minute(1), Overruns: 2, NeverTimedOut: true}
	earlier.Requeues = leaseclient.Requeues{Fingerprint: "cd", Count: 1, Error: "KeyError: 1 of 2"}
	twin := leaseclient.ReturnedJob{Digest: "ab", Since: l.minute(2), Fresh: true}
	l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{twin, earlier}})
	claimed := l.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: "a"}, Claims: []string{"a", "ab", "ab", "ab"}})
	for i, want := range []leaseclient.ReturnedJob{{}, earlier, twin, {}} {
		got := claimed[i]
		if got.Since.Sub(want.Since).Abs() < 20*time.Second {
			got.Since = want.Since
		}
		if got != want {
			t.Errorf("claim %d has %+v, want %+v", i, got, want)
		}
	}
	if l.granted(l.position("b", 3)) || !l.granted(l.position("a", 1)) {
		t.Error("the waiter has not got the place of the jobs that it has claimed")
	}
}

func TestPositionsAreBoundedAndSurviveCorruption(t *testing.T) {
	t.Parallel()
	l := newBacklogFixture(t)
	key := l.key(t, "turns", l.id)
	l.raw(t, "LPUSH", key, "another type")
	if !l.granted(l.position("b", 2)) {
		t.Error("a key of another type keeps a job from its lease")
	}
	l.addWaiter("a", 0)
	l.raw(t, "HSET", key, "r:damaged", "no time")
	var returned []leaseclient.ReturnedJob
	for n := range leaseclient.MaxTurns {
		returned = append(returned, leaseclient.ReturnedJob{Digest: fmt.Sprint(n), Since: l.minute(1)})
	}
	l.report(leaseclient.TurnReport{Returned: returned})
	if all := l.hash(t, key); len(all) != leaseclient.MaxTurns || all["w:a"] == "" {
		t.Errorf("the lock has %d places, and the waiter's is %q", len(all), all["w:a"])
	}
	if left, err := l.raw(t, "PTTL", key).AsInt64(); err != nil || left <= 0 {
		t.Errorf("the key does not expire: %d, %v", left, err)
	}
	_, err := l.ReportTurn(t.Context(), leaseclient.TurnReport{Identity: l.id, Claims: []string{".*"}})
	wantCode(t, err, leaseclient.CodeInvalid)
}

func TestPositionDoesNotMoveWithTheClockEstimate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Store{opts: Options{Clock: &leasetest.Clock{}}}
		s.time.lo, s.time.hi = time.Hour, time.Hour+time.Millisecond
		delivered := time.Now()
		place := s.storeMicros(delivered)

		s.time.lo -= time.Millisecond
		require.Equal(t, place, s.storeMicros(delivered))

		s.time.lo, s.time.hi = 2*time.Hour, 2*time.Hour
		require.Equal(t, place+time.Hour.Microseconds(), s.storeMicros(delivered), "after a jump of the clock")
	})
}

func TestRequeuedJobsKeepTheirOrderWhileTheClockEstimateImproves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leaver, successor := &Store{opts: Options{Clock: &leasetest.Clock{}}}, &Store{opts: Options{Clock: &leasetest.Clock{}}}
		for _, s := range []*Store{leaver, successor} {
			s.time.lo, s.time.hi = time.Hour, time.Hour+time.Second
		}
		handOver := func(delivered time.Time) time.Time {
			args := leaver.reportArguments(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: "ab", Since: delivered}}})
			return successor.parseRequeueMarker(args[len(args)-1]).Since
		}
		delivered := time.Now()
		first := handOver(delivered)

		time.Sleep(time.Minute) // virtual time
		leaver.time.lo += 20 * time.Millisecond
		successor.time.lo += 50 * time.Millisecond
		require.Equal(t, time.Microsecond, handOver(delivered.Add(time.Microsecond)).Sub(first))

		time.Sleep(time.Hour) // virtual time
		require.Equal(t, -30*time.Millisecond, handOver(delivered).Sub(first), "once the first jobs are gone")
	})
}
