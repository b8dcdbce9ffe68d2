package observe

import (
	"hash/maphash"
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

// maxStale is the maximum number of keys for which stale attempts are remembered. It is large
// enough for all tracked jobs of a channel.
const maxStale = 2 * maxJobs

// recordStale remembers the keys of jobs that were requeued while the worker may still be running
// them. The record is used only to suppress advice about their writes.
func (o *Observer) recordStale(all []*job) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.stale)+len(all) > maxStale {
		clear(o.stale)
	}
	for _, j := range all {
		if j.elem != nil {
			o.stale[maphash.Comparable(o.seed, j.id)] = true
			o.staleUntil = o.opts.Now().Add(j.timeouts.Timeout)
		}
	}
}

// ForgetStaleAttempts clears the record of stale attempts. Call it only after all processes of the
// previous worker have exited.
func (o *Observer) ForgetStaleAttempts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.stale)
	o.staleUntil = time.Time{}
}

// mayBeFromStaleAttempt reports whether a write could come from a stale attempt, a job that was
// requeued but may still be running. For a write with a key, that is the case if the key has a
// stale attempt and no current job. For a write without a key, it is the case while any stale
// attempt is within the job timeout. The observer can't see a stale attempt stop, so it relies on
// [Observer.ForgetStaleAttempts].
func (o *Observer) mayBeFromStaleAttempt(d policy.Decision) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if d.Verdict == policy.AtWorker {
		return o.opts.Now().Before(o.staleUntil)
	}
	return o.jobsByKey[d.Identity] == 0 && o.stale[maphash.Comparable(o.seed, d.Identity)]
}
