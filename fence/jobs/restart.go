package jobs

import (
	"github.com/starintel/fencerider/fence/jobs/cancellation"
)

// A cancelled run may keep its worker's only thread, and its rejection frees a place in the
// prefetch. So the operator can ask for a restart. A supervised worker then gets no new job with a
// lease until the run is over, and is restarted after ackGrace, whatever other jobs it has.
//
//   - Only the operator decides that. A restart loses a job that the worker has acknowledged before
//     its work, and the sidecar cannot see such a job.
//   - The plan belongs to the run, which has lost its lease for good. It stays if the request is
//     given back or withdrawn: under on_loss: close, only the new worker can fetch the job for its
//     rejection.
//   - The plan changes no lease. The run stays a lost job until [Table.RecordNewWorker], so its writes
//     are refused also if the worker outlives SIGTERM.
//   - The state file has no plan.

// planRestart is called when j meets a request that cancels it, also if another delivery has taken
// that request. An equal message in hand still has its lease, and gets no plan. t.mu must be held.
func (t *Table) planRestart(j *job, r *cancellation.Request, lostLeaseID string) {
	if !r.RestartWorker {
		return
	}
	for _, l := range j.key.active {
		hasJustLost := l.state == atWorker && l.ref.LeaseID == lostLeaseID
		isStale := l.state == stale && l.Digest == j.Digest
		if (hasJustLost || isStale) && l.restartAt == 0 {
			l.restartAt = t.now() + ackGrace
			l.relist()
		}
	}
}

// awaitsRestart reports whether the worker is restarted unless this lost job ends. t.mu must be held.
func (j *job) awaitsRestart() bool { return j.restartAt > 0 && j.t.supervised }

// RequestedRestartDue reports whether a cancelled run has outlasted its time, and the operator has
// asked for a restart. A library keeps the time that it has promised.
func (t *Table) RequestedRestartDue() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.byState[stale] {
		if l.awaitsRestart() && t.now() >= l.restartAt && !l.isStopping() {
			return true
		}
	}
	return false
}
