package observe

import (
	"hash/maphash"
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

// maxLost bounds the targets whose lost runs are remembered. It has room for all jobs of a channel.
const maxLost = 2 * maxJobs

// noteLost remembers jobs that went back to their queues while the worker may still run them. Only advice depends on it.
func (o *Observer) noteLost(all []*job) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.lost)+len(all) > maxLost {
		clear(o.lost)
	}
	for _, j := range all {
		if j.place != nil {
			o.lost[maphash.Comparable(o.seed, j.id)] = true
			o.lostUntil = o.opts.Now().Add(o.opts.Hold)
		}
	}
}

// NewWorker forgets the lost runs. Call it only when nothing of the previous worker is left.
func (o *Observer) NewWorker() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.lost)
	o.lostUntil = time.Time{}
}

// mayBeOfLostRun reports whether a write has the target of a lost run, or names no target while such a run may last. The
// observer sees the end of a lost run only by [Observer.NewWorker].
func (o *Observer) mayBeOfLostRun(d policy.Decision) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if d.Verdict == policy.InHand {
		return o.opts.Now().Before(o.lostUntil)
	}
	return o.targets[d.Identity] == 0 && o.lost[maphash.Comparable(o.seed, d.Identity)]
}
