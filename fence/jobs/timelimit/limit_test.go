package timelimit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

const minute = time.Minute

var (
	hard     = Rule{Hold: 10 * minute, Setting: "TIMEOUT"}
	yielding = Rule{Hold: 10 * minute, YieldAfter: 2 * minute}
	both     = Rule{Hold: 10 * minute, YieldAfter: 2 * minute, HardLimit: true}
)

// started returns the limit of a run that has begun at the time zero.
func started(r Rule, overruns int) *Limit {
	l := New(r)
	l.Resume(overruns, false)
	l.Start(l.Hold())
	return &l
}

func TestWhenARunEnds(t *testing.T) {
	for name, c := range map[string]struct {
		rule                           Rule
		now, othersWaited, left, whole time.Duration
		due, runsLong                  bool
	}{
		"before the deadline":       {rule: hard, now: 9 * minute, left: minute, whole: 10 * minute},
		"at the deadline":           {rule: hard, now: 10 * minute, whole: 10 * minute, due: true},
		"nobody waits":              {rule: yielding, now: 10 * minute, runsLong: true},
		"others wait":               {rule: yielding, now: 5 * minute, othersWaited: minute, left: minute, whole: 2 * minute},
		"others have waited enough": {rule: yielding, now: 5 * minute, othersWaited: 2 * minute, whole: 2 * minute, due: true},
		"the waiters come first":    {rule: both, now: 5 * minute, othersWaited: minute, left: minute, whole: 2 * minute},
		"the deadline comes first":  {rule: both, now: 10 * minute, othersWaited: minute, whole: 10 * minute, due: true},
	} {
		l := started(c.rule, 0)

		l.Count(c.now, c.othersWaited, c.othersWaited > 0)

		_, due := l.Due(c.now)
		left, whole := l.Left(c.now)
		assert.Equal(t, c.due, due, name)
		assert.Equal(t, c.runsLong, l.RunsLong(c.now), name)
		assert.Equal(t, c.left, left, name)
		assert.Equal(t, c.whole, whole, name)
	}
}

func TestLimitGrowsFiveTimes(t *testing.T) {
	l := started(hard, 0)
	for _, minutes := range []time.Duration{30, 90, 270, 810, 2430, 2430} {
		assert.True(t, l.Exceed())
		assert.False(t, l.Exceed(), "a run reaches its deadline once")

		l.Next()

		assert.Equal(t, minutes*minute, l.Hold())
	}
}

func TestRestartComesTooLateForARunThatHasExceededItsLimit(t *testing.T) {
	for _, exceeded := range []bool{false, true} {
		l := started(both, 0)
		if exceeded {
			l.Exceed()
		}

		l.Restart(20 * minute)

		_, due := l.Due(10 * minute)
		assert.Equal(t, exceeded, due)
		assert.Equal(t, !exceeded, l.MayYield())
	}
}

func TestWhichLimitTheNextJobInherits(t *testing.T) {
	for name, c := range map[string]struct {
		rule                   Rule
		took, later, hold, own time.Duration
	}{
		"the ordinary limit was enough": {hard, 10 * minute, 0, 10 * minute, 10 * minute},
		"the shortest that was enough":  {hard, 11 * minute, 29 * minute, 30 * minute, 0},
		"the longest":                   {hard, 31 * minute, 0, 90 * minute, 0},
		"the kept limit has ended":      {hard, 11 * minute, 30 * minute, 10 * minute, 10 * minute},
		"yield_after was too short":     {both, 3 * minute, 0, 30 * minute, 0},
	} {
		var kept Kept
		kept.Finished(started(c.rule, 2), time.Hour, c.took)
		next := New(c.rule)

		next.Inherit(&kept, time.Hour+c.later)

		assert.Equal(t, c.hold, next.Hold(), name)
		assert.Equal(t, c.own, next.OwnHold(), name)
	}
}

func TestRemarkNamesTheLimit(t *testing.T) {
	timedOut, wanted, yielded := started(hard, 0), started(yielding, 0), started(yielding, 0)
	timedOut.Exceed()
	wanted.Count(minute, minute, true)
	yielded.Count(2*minute, 2*minute, true)
	yielded.Exceed()

	for want, l := range map[string]*Limit{
		"^$":                                started(yielding, 0),
		"TIMEOUT; this run has 30m":         started(hard, 1),
		"may wait for this run for 6m":      started(yielding, 1),
		"TIMEOUT; its next run gets 30m":    timedOut,
		"when they have waited for 2m":      wanted,
		"yield_after; its next run gets 6m": yielded,
	} {
		assert.Regexp(t, want, l.Remark())
	}
}

func TestWaitsOfOthersAddUp(t *testing.T) {
	l := started(yielding, 0)

	l.Count(minute, minute, true)
	l.Count(2*minute, minute, false)
	l.Count(3*minute, minute, true)

	since, due := l.Due(4 * minute)
	assert.True(t, due)
	assert.Equal(t, 3*minute, since)
}

func TestOthersCannotEndARunWithoutYieldAfter(t *testing.T) {
	assert.False(t, started(hard, 0).MayYield())
}

func TestRaiseGivesTheNextRunMoreTime(t *testing.T) {
	l := started(hard, 0)

	l.Raise()
	l.Next()

	assert.Equal(t, 30*minute, l.OwnHold())
}

func TestTargetIsRememberedForTheOrdinaryLimit(t *testing.T) {
	var kept Kept

	kept.Finished(started(hard, 1), time.Hour, 11*minute)

	assert.Equal(t, time.Hour+10*minute, kept.Until())
}
