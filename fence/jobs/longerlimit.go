package jobs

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

// longerLimits has the time limits that the jobs of a target have needed.
type longerLimits struct {
	// until[n] is the boot time until which a job starts as if it had timed out n+1 times.
	until [maxOverruns]time.Duration
	// remembered is the boot time until which the table keeps the target, since its next job may still be in the queue.
	remembered time.Duration
}

// ordinaryLimit returns the limit that can end a first run soonest.
func (j *job) ordinaryLimit() time.Duration {
	switch {
	case j.Decision.YieldAfter == 0:
		return j.t.opts.Hold
	case j.hasHardLimit():
		return min(j.t.opts.Hold, j.Decision.YieldAfter)
	}
	return j.Decision.YieldAfter
}

// passOnLimit gives the target the longer limit that a finished job has needed. t.mu must be held.
func (j *job) passOnLimit() {
	for n := range min(j.overruns, maxOverruns) {
		now, ordinary := j.t.now(), j.ordinaryLimit()
		if now-j.since > grown(ordinary, n) {
			j.target.limits.until[n] = now + grown(ordinary, n+1)
			j.target.limits.remembered = now + ordinary
		}
	}
}

// inheritLimit gives a job the longest limit that its target has kept. t.mu must be held.
func (j *job) inheritLimit() {
	for n, until := range j.target.limits.until {
		if until != 0 && j.t.now() < until {
			j.inherited = j.inherited || j.overruns == 0
			j.overruns = max(j.overruns, n+1)
		}
	}
}

// ownHold is [job.hold], or zero if the job has only inherited that limit.
func (j *job) ownHold() time.Duration {
	if j.inherited {
		return 0
	}
	return j.hold()
}
