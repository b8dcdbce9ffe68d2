package timelimit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

const minute = time.Minute

var (
	hard     = Rule{Timeout: 10 * minute, Setting: "TIMEOUT"}
	yielding = Rule{Timeout: 10 * minute, YieldAfter: 2 * minute}
	both     = Rule{Timeout: 10 * minute, YieldAfter: 2 * minute, HardLimit: true}
)

// started returns the limit of a run that has begun at the time zero.
func started(r Rule, overruns int) *Limit {
	l := New(r)
	l.Resume(overruns, false)
	l.Start(l.Timeout())
	return &l
}

func TestWhenAnAttemptEnds(t *testing.T) {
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

		l.CountWait(c.now, c.othersWaited, c.othersWaited > 0)

		_, due := l.Due(c.now)
		left, total := l.Left(c.now)
		assert.Equal(t, c.due, due, name)
		assert.Equal(t, c.runsLong, l.RunsLong(c.now), name)
		assert.Equal(t, c.left, left, name)
		assert.Equal(t, c.whole, total, name)
	}
}

func TestLimitGrowsFiveTimes(t *testing.T) {
	l := started(hard, 0)
	for _, minutes := range []time.Duration{30, 90, 270, 810, 2430, 2430} {
		assert.True(t, l.MarkExceeded())
		assert.False(t, l.MarkExceeded(), "a run reaches its deadline once")

		l.NextAttempt()

		assert.Equal(t, minutes*minute, l.Timeout())
	}
}

func TestRestartComesTooLateForAnAttemptThatHasExceededItsLimit(t *testing.T) {
	for _, exceeded := range []bool{false, true} {
		l := started(both, 0)
		if exceeded {
			l.MarkExceeded()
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
		var kept KeyLimits
		kept.RecordFinished(started(c.rule, 2), time.Hour, c.took)
		next := New(c.rule)

		next.Inherit(&kept, time.Hour+c.later)

		assert.Equal(t, c.hold, next.Timeout(), name)
		assert.Equal(t, c.own, next.OwnTimeout(), name)
	}
}

func TestStatusDetailNamesTheLimit(t *testing.T) {
	timedOut, hasWaiters, yielded := started(hard, 0), started(yielding, 0), started(yielding, 0)
	timedOut.MarkExceeded()
	hasWaiters.CountWait(minute, minute, true)
	yielded.CountWait(2*minute, 2*minute, true)
	yielded.MarkExceeded()

	for want, l := range map[string]*Limit{
		"^$": started(yielding, 0),
		"TIMEOUT, so the timeout is extended to 30m":    started(hard, 1),
		"yield_after is extended to 6m":                 started(yielding, 1),
		`TIMEOUT\); its next attempt is allowed 30m`:    timedOut,
		"once they have waited 2m":                      hasWaiters,
		`yield_after\); its next attempt is allowed 6m`: yielded,
	} {
		assert.Regexp(t, want, l.StatusDetail())
	}
}

func TestWaiterTimesAddUp(t *testing.T) {
	l := started(yielding, 0)

	l.CountWait(minute, minute, true)
	l.CountWait(2*minute, minute, false)
	l.CountWait(3*minute, minute, true)

	since, due := l.Due(4 * minute)
	assert.True(t, due)
	assert.Equal(t, 3*minute, since)
}

func TestWaitersCannotEndAnAttemptWithoutYieldAfter(t *testing.T) {
	assert.False(t, started(hard, 0).MayYield())
}

func TestExtendGivesTheNextAttemptMoreTime(t *testing.T) {
	l := started(hard, 0)

	l.Extend()
	l.NextAttempt()

	assert.Equal(t, 30*minute, l.OwnTimeout())
}

func TestKeyIsRememberedForTheOrdinaryLimit(t *testing.T) {
	var kept KeyLimits

	kept.RecordFinished(started(hard, 1), time.Hour, 11*minute)

	assert.Equal(t, time.Hour+10*minute, kept.RetainUntil())
}
