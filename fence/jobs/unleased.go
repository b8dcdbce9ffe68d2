package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// maxUnleasedRefusals bounds the refusals of one job that a repeated write can make up for.
const maxUnleasedRefusals = 16

// unleasedJob is a job that the worker has without a lease. It never runs again, so each refusal of its writes is permanent.
type unleasedJob struct {
	queue string
	// refused has the refusals that the worker has not made up for, by the key of the write.
	refused map[string]*permanentRefusal
}

// unleasedJobs has the jobs without a lease. The table's lock guards it.
type unleasedJobs struct {
	inHand []*unleasedJob
	// lastQueue is the queue of the latest one that the worker has acknowledged or rejected, at the time lastFinish.
	lastQueue  string
	lastFinish time.Time
}

// AddUnleased implements [fence.Jobs].
func (t *Table) AddUnleased(queue string) (end func(finished bool)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := &unleasedJob{queue: queue}
	t.unleased.inHand = append(t.unleased.inHand, u)
	return func(finished bool) { t.endUnleased(u, finished) }
}

// endUnleased removes a job, and reports a lost result if the job does not come back after a refusal.
func (t *Table) endUnleased(u *unleasedJob, finished bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.unleased.inHand, u)
	if i < 0 {
		return
	}
	t.unleased.inHand = slices.Delete(t.unleased.inHand, i, i+1)
	if !finished {
		return
	}
	t.unleased.lastQueue, t.unleased.lastFinish = u.queue, time.Now()
	var lost *permanentRefusal
	for _, refusal := range u.refused {
		if !refusal.reported {
			refusal.reported, lost = true, refusal
		}
	}
	if lost != nil {
		t.loseUnleasedResult(u.queue, lost.cause)
	}
}

func (t *Table) loseUnleasedResult(queue, cause string) {
	t.loseResult(queue, leaseclient.Identity{}, "a job has no lease because the policy finds no target in it; "+cause)
}

// chargeUnleased charges a refused write that belongs to no leased job to the jobs without a lease. t.mu must be held.
func (t *Table) chargeUnleased(w fence.FailedWrite, refusal *permanentRefusal) {
	if w.Fault.AtServer() {
		return
	}
	idle := len(t.unleased.inHand)+len(t.in[inHand]) == 0
	if idle && time.Since(t.unleased.lastFinish) <= finishedMemory {
		// The write has come after the acknowledgement.
		t.loseUnleasedResult(t.unleased.lastQueue, w.Cause)
	}
	for _, u := range t.unleased.inHand {
		if u.refused == nil {
			u.refused = map[string]*permanentRefusal{}
		}
		if len(u.refused) < maxUnleasedRefusals {
			u.refused[w.Key] = refusal
		} else {
			u.refused[""] = refusal
		}
		t.anyFailed.Store(true)
	}
}

// accepted clears the refusals that a write repeats, and reports whether any job has refusals left.
func (all *unleasedJobs) accepted(key string) (left bool) {
	for _, u := range all.inHand {
		if key != "" {
			delete(u.refused, key)
		}
		left = left || len(u.refused) > 0
	}
	return left
}
