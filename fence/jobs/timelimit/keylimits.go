package timelimit

import "time"

// A busy target keeps the longer time limit that one of its jobs has needed. Otherwise each long task of a chain of that
// target would run twice, and each run would send the rest. A job that hangs inherits that limit, too, so the rule has bounds:
//
//   - Only a job that has finished passes a limit on, and only the shortest limit that was enough for it.
//   - The target keeps a limit for as long as that limit lasts, counted from the end of the last job that has needed it.
//   - Once the ordinary limit has passed since then, the table forgets a target without jobs, and so its longer limit.
//   - Jobs of other targets get an inherited limit only while they may wait behind its job in the client's buffer.
//
// A job's time counts from its handout. The sidecar sees the same acknowledgements from one thread with short jobs in its
// buffer, and from many threads with long jobs. So short jobs that lie in the buffer for longer than the ordinary limit keep
// their target's longer limit, too.
//
// A chain over several targets, or with countdowns that outlast the record, gets no help from this rule. It can multiply
// unless the worker cancels its lost runs.
//
// The record stays in one sidecar, so a chain can still time out once at each replica.

// KeyLimits has the longer limits that the jobs of one target have needed.
type KeyLimits struct {
	// until[n] is the time until which a job starts as if it had timed out n+1 times.
	until       [maxOverruns]time.Duration
	retainUntil time.Duration
}

// RetainUntil returns how long the caller must keep the record, since the target's next job may still be in the queue.
func (k *KeyLimits) RetainUntil() time.Duration { return k.retainUntil }

// RecordFinished records the limit that a job has needed, whose run took some time.
func (k *KeyLimits) RecordFinished(l *Limit, now, took time.Duration) {
	ordinary := l.rule.shortestLimit()
	for n := range min(l.overruns, maxOverruns) {
		if took > scaledLimit(ordinary, n) {
			k.until[n], k.retainUntil = now+scaledLimit(ordinary, n+1), now+ordinary
		}
	}
}

// Inherit gives a job the longest limit that its target has kept.
func (l *Limit) Inherit(k *KeyLimits, now time.Duration) {
	for n, until := range k.until {
		if until != 0 && now < until {
			l.inherited = l.inherited || l.overruns == 0
			l.overruns = max(l.overruns, n+1)
		}
	}
}

// shortestLimit returns the limit that can end a first run soonest.
func (r Rule) shortestLimit() time.Duration {
	switch {
	case r.YieldAfter == 0:
		return r.Timeout
	case r.HardLimit:
		return min(r.Timeout, r.YieldAfter)
	}
	return r.YieldAfter
}
