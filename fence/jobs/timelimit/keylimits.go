package timelimit

import "time"

// When a job needs an extended timeout to finish, later jobs with the same key inherit that
// timeout. Otherwise every long task in a chain on that key would time out and run twice, and both
// attempts would publish the rest of the chain. A hanging job inherits the longer timeout too, so
// inheritance is limited:
//
//   - Only a job that finished passes on a timeout, and only the shortest timeout that would have
//     been enough for it.
//   - An extended timeout is remembered for its own duration, counted from the end of the last job
//     that needed it.
//   - Once the normal timeout has elapsed since that job ended, the job table forgets the key as
//     soon as it has no jobs, and the extended timeout with it.
//   - An inherited timeout applies to jobs with other keys only while they may be waiting behind
//     the inheriting job in the client's prefetch buffer.
//
// A job's running time is measured from its delivery to the worker. The sidecar can't distinguish
// one thread working through a buffer of short jobs from many threads running long jobs. Short jobs
// that sit in the buffer for longer than the normal timeout therefore also preserve their key's
// extended timeout.
//
// Inheritance doesn't help a chain that spans several keys, or whose countdowns are longer than the
// timeout is remembered. Such a chain can multiply unless the worker stops its stale attempts.
//
// Extended timeouts aren't shared between sidecars, so a chain can still time out once per replica.

// KeyLimits remembers the extended timeouts that recent jobs with one key have needed, so that
// later jobs with that key can inherit them.
type KeyLimits struct {
	// until has one deadline for each length of extended timeout. Before until[n], a new job starts
	// with the timeout that it would have after timing out n+1 times.
	until       [maxOverruns]time.Duration
	retainUntil time.Duration
}

// RetainUntil returns the time until which the caller must retain k even if the key has no jobs,
// because the key's next job may still be in the queue.
func (k *KeyLimits) RetainUntil() time.Duration { return k.retainUntil }

// RecordFinished records which extended timeout, if any, a finished job needed. l is the job's
// limit, and took is the duration of its final attempt.
func (k *KeyLimits) RecordFinished(l *Limit, now, took time.Duration) {
	ordinary := l.rule.Shortest()
	for n := range min(l.overruns, maxOverruns) {
		if took > scaledLimit(ordinary, n) {
			k.until[n], k.retainUntil = now+scaledLimit(ordinary, n+1), now+ordinary
		}
	}
}

// Inherit raises the job's timeout to the longest one that is still remembered for its key.
func (l *Limit) Inherit(k *KeyLimits, now time.Duration) {
	for n, until := range k.until {
		if until != 0 && now < until {
			l.inherited = l.inherited || l.overruns == 0
			l.overruns = max(l.overruns, n+1)
		}
	}
}
