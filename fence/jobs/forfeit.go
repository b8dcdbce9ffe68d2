package jobs

import (
	"cmp"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// A lost run forfeits the name of its lease: a message with that name can ask to be withheld, although it needs no lease. That
// is safe only if the name means this run alone, and the job runs again. So these names are never forfeited:
//
//   - a lease that can serve several runs: a fixed or adopted one, a worker's own, or one under per_target: many;
//   - the lease of a run whose ack, reject or requeue has counted;
//   - a lease from the state file, which can list a job that was acknowledged.

// Withholds implements [Scheduler].
func (t *Table) Withholds(leaseID string) (leaseclient.Ref, bool) {
	ended := t.opts.Pool.Ended(leaseID)
	t.mu.Lock()
	defer t.mu.Unlock()
	holders := t.holders(leaseID)
	for _, j := range holders {
		if j.noticeLoss(); ended && j.soleRun && j.state == inHand && !j.finishing {
			j.keepAckFromCounting()
			return j.ref, true
		}
	}
	if t.runUnder(leaseID) != fence.LostRun {
		return leaseclient.Ref{}, false
	}
	l := t.losses.forfeitOf(leaseID)
	if l == nil {
		return leaseclient.Ref{}, false
	}
	for _, j := range holders {
		j.keepAckFromCounting()
	}
	return *l.forfeited, true
}

// keepAckFromCounting makes a job run again whose message is withheld. The store may still accept the run's acknowledgement
// for a moment. t.mu must be held.
func (j *job) keepAckFromCounting() {
	if !j.requeued && j.ack != abandoned {
		j.marked = cmp.Or(j.failure(), MessageWithheld)
	}
}
