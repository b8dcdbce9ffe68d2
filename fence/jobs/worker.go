package jobs

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// Stopped takes a worker's word that its work under a lease has stopped. may says which leases the
// worker may use; nil for all.
func (t *Table) Stopped(leaseID string, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range slices.Concat(t.in[inHand], t.in[lost]) {
		if j.ref.LeaseID != leaseID || may != nil && !may(j.target.id) {
			continue
		}
		// The worker may have seen the end of its channel before the sidecar does.
		j.stopped = true
		if j.noticeLoss(); j.state == lost {
			t.forget(j, "the worker says so")
		}
	}
}

// MayRun reports whether the worker has a job in hand or a lost one.
func (t *Table) MayRun() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.in[inHand])+len(t.in[lost]) > 0
}

// NewWorker ends all lost jobs. No process and no connection of the previous worker may be left.
func (t *Table) NewWorker() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range slices.Clone(t.in[lost]) {
		t.forget(j, "the worker is a new one")
	}
	t.named, t.unnamed = false, false
}

// SetSupervised says whether somebody can restart the worker.
func (t *Table) SetSupervised(supervised bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.supervised != supervised {
		t.supervised = supervised
		t.wake(nil, true)
	}
}

// draining reports whether jobs are held back for a restart of the worker. The lock is held.
func (t *Table) draining() bool {
	return t.supervised && slices.ContainsFunc(t.in[lost], func(l *job) bool {
		return l.inTheWay && (l.abandoned || t.now() >= l.since+ackGrace)
	})
}

// RestartDue reports whether the worker is to be restarted: a lost job is in the way, and the
// worker's other jobs have ended.
func (t *Table) RestartDue() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.draining() && len(t.in[inHand]) == 0
}
