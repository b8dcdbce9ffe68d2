package jobs

import "github.com/starintel/fencerider/leaseclient"

// reportLoss tells the pool that a job in hand is lost, so that the worker hears of it. A job that is finishing was
// acknowledged. t.mu must be held.
func (j *job) reportLoss() {
	if j.state == inHand && !j.finishing {
		j.t.opts.Pool.LoseJob(j.ref.LeaseID)
	}
}

// GiveUp implements [Scheduler].
func (t *Table) GiveUp(ref leaseclient.Ref) bool { return t.opts.Pool.GiveUp(ref) }

// LostLeases returns the lease of each lost job that may still run.
func (t *Table) LostLeases() []leaseclient.Ref {
	t.mu.Lock()
	defer t.mu.Unlock()
	var refs []leaseclient.Ref
	for _, j := range t.in[lost] {
		refs = append(refs, j.ref)
	}
	for _, j := range t.in[inHand] {
		if !j.finishing && j.leaseEnded() {
			refs = append(refs, j.ref)
		}
	}
	return refs
}
