// Package timelimit decides when the run of a job has taken too long, and how long its next run may take.
//
// A run ends at its deadline if the limit is hard, or when others have waited for its target for as long as yield_after says.
// The next run then gets three times as long. The package has no lock and no clock: all times are boot times from the caller.
package timelimit

import (
	"fmt"
	"time"
)

const (
	// growthFactor is the factor by which a limit grows after a run that has exceeded it. With the default limit, the second run gets
	// 30 minutes, which is RabbitMQ's default consumer timeout.
	growthFactor = 3
	// maxOverruns is how many times a limit grows.
	maxOverruns = 5
)

// Rule has the limits of a job's first run.
type Rule struct {
	// Timeout is the time until the deadline, and Setting is the variable that sets it.
	Timeout time.Duration
	Setting string
	// YieldAfter is how long others may wait, or zero. With it, the deadline ends a run only if HardLimit is set.
	YieldAfter time.Duration
	HardLimit  bool
}

// Limit is the time limit of one job, through all of its runs.
type Limit struct {
	rule Rule
	// overruns counts the earlier runs that took too long. inherited is set if the count comes from [KeyLimits].
	overruns  int
	inherited bool
	// isRetry is set if an earlier attempt of this same job took too long.
	isRetry bool

	deadline time.Duration
	// hasWaiters is set while others wait, and waitedFor is the sum of those times. yielded is set once it has reached the limit.
	hasWaiters bool
	waitedFor  time.Duration
	yielded    bool
	exceeded   bool
}

// New returns the limit of a job that has not run.
func New(r Rule) Limit { return Limit{rule: r} }

// Hard reports whether the deadline ends a run even if nobody waits.
func (l *Limit) Hard() bool { return l.rule.YieldAfter == 0 || l.rule.HardLimit }

// Timeout returns the time that the current run gets. Unless the limit is hard, it only bounds the silence of the worker and the
// wait for a lost run.
func (l *Limit) Timeout() time.Duration {
	timeout := scaledLimit(l.rule.Timeout, l.overruns)
	if l.Hard() {
		return timeout
	}
	return max(timeout, l.YieldAfter())
}

// OwnTimeout is [Limit.Timeout], or zero if the job has only inherited that time.
func (l *Limit) OwnTimeout() time.Duration {
	if l.inherited {
		return 0
	}
	return l.Timeout()
}

// YieldAfter returns how long others may wait for the current run.
func (l *Limit) YieldAfter() time.Duration { return scaledLimit(l.rule.YieldAfter, l.overruns) }

// Start begins a run.
func (l *Limit) Start(deadline time.Duration) {
	l.deadline, l.hasWaiters, l.waitedFor, l.yielded = deadline, false, 0, false
}

// Restart gives a run its time again, since it may have waited in the client's buffer. It is too late once the run has
// exceeded its limit.
func (l *Limit) Restart(deadline time.Duration) {
	if !l.exceeded {
		l.deadline, l.waitedFor = deadline, 0
	}
}

// MayYield reports whether others can end the run by waiting.
func (l *Limit) MayYield() bool { return l.rule.YieldAfter > 0 && !l.exceeded }

// CountWait records whether others have waited during the time that has just passed.
func (l *Limit) CountWait(now, passed time.Duration, hasWaiters bool) {
	if l.hasWaiters = hasWaiters; !hasWaiters {
		return
	}
	l.waitedFor += passed
	if l.waitedFor >= l.YieldAfter() {
		l.yielded, l.deadline = true, now
	}
}

// Due reports whether the run must end, and since when.
func (l *Limit) Due(now time.Duration) (since time.Duration, due bool) {
	return l.deadline, l.yielded || l.Hard() && now >= l.deadline
}

// RunsLong reports whether the run goes on beyond its deadline, since the limit is not hard.
func (l *Limit) RunsLong(now time.Duration) bool { return !l.Hard() && !l.yielded && now >= l.deadline }

// Left returns the remaining time and the limit that ends the run first. Both are zero while no time counts.
func (l *Limit) Left(now time.Duration) (left, total time.Duration) {
	if l.Hard() {
		left, total = l.deadline-now, l.Timeout()
	}
	if toYield := l.YieldAfter() - l.waitedFor; l.hasWaiters && (total == 0 || toYield < left) {
		return toYield, l.YieldAfter()
	}
	return left, total
}

// MarkExceeded records that the run has taken too long. It reports whether the run has just reached its deadline.
func (l *Limit) MarkExceeded() (atDeadline bool) {
	atDeadline, l.exceeded = !l.exceeded && !l.yielded, true
	return atDeadline
}

// Exceeded reports whether the current run has taken too long.
func (l *Limit) Exceeded() bool { return l.exceeded }

// IsRetry reports whether an earlier attempt of the same job took too long. A longer limit that the
// job has only inherited from its key doesn't count.
func (l *Limit) IsRetry() bool { return l.isRetry }

// Overruns counts the runs that have taken too long, including the current one.
func (l *Limit) Overruns() int {
	if l.exceeded {
		return l.overruns + 1
	}
	return l.overruns
}

// GrewWithoutTimeout reports whether the job has a longer limit although it has never timed out.
func (l *Limit) GrewWithoutTimeout() bool { return l.overruns > 0 && !l.isRetry && !l.exceeded }

// Resume takes over [Limit.Overruns] and [Limit.GrewWithoutTimeout] of an earlier delivery.
func (l *Limit) Resume(overruns int, withoutTimeout bool) {
	l.overruns, l.isRetry = overruns, overruns > 0 && !withoutTimeout
}

// Extend gives the next run more time, although the current one has not exceeded its limit.
func (l *Limit) Extend() { l.overruns++ }

// NextAttempt prepares the job's next run.
func (l *Limit) NextAttempt() {
	l.inherited = l.inherited && !l.exceeded
	l.isRetry = l.isRetry || l.exceeded
	l.overruns, l.exceeded = l.Overruns(), false
}

// DescribeOverrun describes the limit that the run has exceeded, or returns "" if it has not.
func (l *Limit) DescribeOverrun() string {
	switch {
	case !l.exceeded:
		return ""
	case l.yielded:
		const text = "others have waited for the job's target for %s, the limit from yield_after; its next run gets %s"
		return fmt.Sprintf(text, l.YieldAfter(), scaledLimit(l.rule.YieldAfter, l.Overruns()))
	}
	const text = "the job has taken longer than %s, the limit from %s; its next run gets %s"
	return fmt.Sprintf(text, l.Timeout(), l.rule.Setting, scaledLimit(l.rule.Timeout, l.Overruns()))
}

// StatusDetail describes the limit of a run for the status, or returns "" for an ordinary one.
func (l *Limit) StatusDetail() string {
	switch {
	case l.exceeded:
		return l.DescribeOverrun()
	case l.hasWaiters:
		const text = "others wait for the target, or for a restart; the job loses its lease when they have waited for %s (yield_after)"
		return fmt.Sprintf(text, l.YieldAfter())
	case l.overruns > 0 && l.rule.YieldAfter > 0:
		return "an earlier run has taken too long; others may wait for this run for " + l.YieldAfter().String()
	case l.overruns > 0:
		return "an earlier run has exceeded " + l.rule.Setting + "; this run has " + l.Timeout().String()
	}
	return ""
}

// scaledLimit returns a limit after a number of runs that took too long.
func scaledLimit(limit time.Duration, overruns int) time.Duration {
	for range min(overruns, maxOverruns) {
		limit *= growthFactor
	}
	return limit
}
