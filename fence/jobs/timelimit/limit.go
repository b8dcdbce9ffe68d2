// Package timelimit decides when a job's attempt has timed out, and how much time the next attempt
// is given.
//
// An attempt times out in one of two ways: it reaches a hard deadline, or others have been waiting
// for its key for the time set by yield_after. The next attempt is then given three times as long.
//
// The package does no locking and reads no clock. The caller supplies all times, as durations since
// boot.
package timelimit

import (
	"fmt"
	"time"
)

const (
	// growthFactor multiplies a job's timeout after each attempt that times out. With the default
	// timeout, the second attempt is given 30 minutes, which matches RabbitMQ's default consumer
	// timeout.
	growthFactor = 3
	// maxOverruns is the maximum number of times that a job's timeout is multiplied by
	// growthFactor.
	maxOverruns = 5
)

// Limit tracks the timeout of one job across all its attempts.
type Limit struct {
	rule Rule
	// overruns is the number of earlier attempts that timed out, which determines the current
	// timeout. inherited is set if that number came from other jobs with the same key; see
	// [KeyLimits].
	overruns  int
	inherited bool
	// isRetry is set if an earlier attempt of this same job timed out.
	isRetry bool

	deadline time.Duration
	// hasWaiters is set while others are waiting for the job's key, and waitedFor is the total time
	// they have waited. yielded is set once that total reaches the yield_after limit.
	hasWaiters bool
	waitedFor  time.Duration
	yielded    bool
	exceeded   bool
}

// New returns the Limit for a job that hasn't run yet.
func New(r Rule) Limit { return Limit{rule: r} }

// Rule returns the timeouts of the job's first attempt.
func (l *Limit) Rule() Rule { return l.rule }

// Hard reports whether an attempt times out at its deadline even if nobody is waiting for its key.
func (l *Limit) Hard() bool { return l.rule.Hard() }

// Timeout returns the timeout of the current attempt. If the limit isn't [Limit.Hard], the attempt
// may run longer. The value then has only two uses. It limits how long the worker may miss
// heartbeats, and it limits how long the sidecar waits for a stale attempt to stop.
func (l *Limit) Timeout() time.Duration {
	timeout := scaledLimit(l.rule.Timeout, l.overruns)
	if l.Hard() {
		return timeout
	}
	return max(timeout, l.YieldAfter())
}

// OwnTimeout returns [Limit.Timeout], or zero if the job inherited its timeout from other jobs with
// the same key.
func (l *Limit) OwnTimeout() time.Duration {
	if l.inherited {
		return 0
	}
	return l.Timeout()
}

// YieldAfter returns how long others may wait for the job's key before the current attempt times
// out.
func (l *Limit) YieldAfter() time.Duration { return scaledLimit(l.rule.YieldAfter, l.overruns) }

// Start starts timing a new attempt with the given deadline.
func (l *Limit) Start(deadline time.Duration) {
	l.deadline, l.hasWaiters, l.waitedFor, l.yielded = deadline, false, 0, false
}

// Restart restarts the current attempt's timer, because the job may have been waiting in the
// client's prefetch buffer until now. It has no effect if the attempt has already timed out.
func (l *Limit) Restart(deadline time.Duration) {
	if !l.exceeded {
		l.deadline, l.waitedFor = deadline, 0
	}
}

// MayYield reports whether the attempt can still time out under yield_after, that is, because
// others are waiting for its key.
func (l *Limit) MayYield() bool { return l.rule.YieldAfter > 0 && !l.exceeded }

// CountWait records whether others were waiting for the job's key during the interval of length
// passed that ended at now. The attempt is due to time out once the total wait reaches
// [Limit.YieldAfter].
func (l *Limit) CountWait(now, passed time.Duration, hasWaiters bool) {
	if l.hasWaiters = hasWaiters; !hasWaiters {
		return
	}
	l.waitedFor += passed
	if l.waitedFor >= l.YieldAfter() {
		l.yielded, l.deadline = true, now
	}
}

// Due reports whether the attempt is due to time out, and the time at which it became due.
func (l *Limit) Due(now time.Duration) (since time.Duration, due bool) {
	return l.deadline, l.yielded || l.Hard() && now >= l.deadline
}

// RunsLong reports whether the attempt is past its deadline but may keep running, because the limit
// isn't [Limit.Hard].
func (l *Limit) RunsLong(now time.Duration) bool { return !l.Hard() && !l.yielded && now >= l.deadline }

// Left returns the time remaining until the attempt times out, and the full length of whichever
// timeout expires first. Both are zero if there is no hard deadline and nobody is waiting for the
// key.
func (l *Limit) Left(now time.Duration) (left, total time.Duration) {
	if l.Hard() {
		left, total = l.deadline-now, l.Timeout()
	}
	if toYield := l.YieldAfter() - l.waitedFor; l.hasWaiters && (total == 0 || toYield < left) {
		return toYield, l.YieldAfter()
	}
	return left, total
}

// MarkExceeded marks the attempt as timed out. It returns true only on the first call, and only if
// the cause is the deadline and not yield_after.
func (l *Limit) MarkExceeded() (atDeadline bool) {
	atDeadline, l.exceeded = !l.exceeded && !l.yielded, true
	return atDeadline
}

// Exceeded reports whether the current attempt has timed out.
func (l *Limit) Exceeded() bool { return l.exceeded }

// IsRetry reports whether an earlier attempt of the same job timed out. Inheriting an extended
// timeout from other jobs with the same key doesn't count.
func (l *Limit) IsRetry() bool { return l.isRetry }

// Overruns returns the number of attempts that have timed out, including the current attempt.
func (l *Limit) Overruns() int {
	if l.exceeded {
		return l.overruns + 1
	}
	return l.overruns
}

// GrewWithoutTimeout reports whether the job's timeout has been extended even though the job itself
// has never timed out.
func (l *Limit) GrewWithoutTimeout() bool { return l.overruns > 0 && !l.isRetry && !l.exceeded }

// Resume restores the state of a redelivered job from the values that [Limit.Overruns] and
// [Limit.GrewWithoutTimeout] returned for its previous delivery.
func (l *Limit) Resume(overruns int, withoutTimeout bool) {
	l.overruns, l.isRetry = overruns, overruns > 0 && !withoutTimeout
}

// Extend gives the job's next attempt a longer timeout, even though the current attempt hasn't
// timed out.
func (l *Limit) Extend() { l.overruns++ }

// NextAttempt prepares the limit for a retry of the job, extending the timeout if the current
// attempt timed out.
func (l *Limit) NextAttempt() {
	l.inherited = l.inherited && !l.exceeded
	l.isRetry = l.isRetry || l.exceeded
	l.overruns, l.exceeded = l.Overruns(), false
}

// DescribeOverrun returns a message explaining which timeout the attempt exceeded, or "" if it
// hasn't timed out.
func (l *Limit) DescribeOverrun() string {
	switch {
	case !l.exceeded:
		return ""
	case l.yielded:
		const text = "the job timed out after keeping others waiting for its key for %s (yield_after); its next attempt is allowed %s"
		return fmt.Sprintf(text, l.YieldAfter(), scaledLimit(l.rule.YieldAfter, l.Overruns()))
	}
	const text = "the job exceeded its timeout of %s (%s); its next attempt is allowed %s"
	return fmt.Sprintf(text, l.Timeout(), l.rule.Setting, scaledLimit(l.rule.Timeout, l.Overruns()))
}

// StatusDetail describes the attempt's timeout for the sidecar's status, or returns "" if there is
// nothing unusual about it.
func (l *Limit) StatusDetail() string {
	switch {
	case l.exceeded:
		return l.DescribeOverrun()
	case l.hasWaiters:
		const text = "others are waiting for this key or for a worker restart; " +
			"the job will lose its lease once they have waited %s (yield_after)"
		return fmt.Sprintf(text, l.YieldAfter())
	case l.overruns > 0 && l.rule.YieldAfter > 0:
		return "an earlier attempt took too long, so yield_after is extended to " + l.YieldAfter().String()
	case l.overruns > 0:
		return "an earlier attempt exceeded " + l.rule.Setting + ", so the timeout is extended to " + l.Timeout().String()
	}
	return ""
}

// scaledLimit returns the extended timeout that applies after the given number of attempts have
// timed out.
func scaledLimit(limit time.Duration, overruns int) time.Duration {
	for range min(overruns, maxOverruns) {
		limit *= growthFactor
	}
	return limit
}
