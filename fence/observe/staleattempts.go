package observe

import (
	"hash/maphash"
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

// maxStale bounds the targets whose lost runs are remembered. It has room for all jobs of a channel.
const maxStale = 2 * maxJobs

// recordStale remembers jobs that went back to their queues while the worker may still run them. Only advice depends on it.
func (o *Observer) recordStale(all []*job) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.stale)+len(all) > maxStale {
		clear(o.stale)
	}
	for _, j := range all {
		if j.elem != nil {
			o.stale[maphash.Comparable(o.seed, j.id)] = true
			o.staleUntil = o.opts.Now().Add(o.opts.JobTimeout)
		}
	}
}

// ForgetStaleAttempts forgets the lost runs. Call it only when nothing of the previous worker is left.
func (o *Observer) ForgetStaleAttempts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.stale)
	o.staleUntil = time.Time{}
}

// mayBeFromStaleAttempt reports whether a write has the target of a lost run, or names no target while such a run may last. The
// observer sees the end of a lost run only by [Observer.ForgetStaleAttempts].
func (o *Observer) mayBeFromStaleAttempt(d policy.Decision) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if d.Verdict == policy.AtWorker {
		return o.opts.Now().Before(o.staleUntil)
	}
	return o.jobsByKey[d.Identity] == 0 && o.stale[maphash.Comparable(o.seed, d.Identity)]
}
