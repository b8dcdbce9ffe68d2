package jobs

import (
	"github.com/starintel/fencerider/fence/jobs/cancellation"
)

// Cancelling a job doesn't stop its code. If the cancelled attempt hangs, it may be blocking the
// worker's only thread, while its rejection frees a prefetch slot for another job that the worker
// can't start. `fencerider cancel --restart-worker` solves this for a worker that has a supervisor.
// The sidecar hands that worker no new job that needs a lease until the attempt has stopped. If the
// attempt is still running after ackGrace, the worker is restarted, even if it has other jobs.
//
//   - Only an operator can ask for this restart. It would lose any job that the worker acknowledged
//     before doing the work, and the sidecar can't see such jobs.
//   - The planned restart belongs to the attempt, which has permanently lost its lease, and not to
//     the cancel request. It therefore goes ahead even if the request is reopened or withdrawn.
//     That matters under "on_loss: close", where the job can't be rejected until the restarted
//     worker has fetched it again.
//   - Planning a restart doesn't change any lease. The attempt remains stale until
//     [Table.RecordNewWorker] is called, so its writes are refused even if the worker survives
//     SIGTERM.
//   - The plan isn't saved in the state file, so it is forgotten if the sidecar restarts.

// planRestart schedules a worker restart for the stale attempts of j, if the cancel request r asks
// for one. It is called when j finds r in the store, even if another delivery has already claimed
// r. lostLeaseID is the lease that was just force-released, or empty if j isn't running.
//
// An identical message that is at the worker under a valid lease is a different job, and causes no
// restart. t.mu must be held.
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

// awaitsRestart reports whether the worker will be restarted unless the stale attempt j stops
// first. t.mu must be held.
func (j *job) awaitsRestart() bool { return j.restartAt > 0 && j.t.supervised }

// RequestedRestartDue reports whether it is time for a worker restart that an operator requested,
// because the cancelled attempt may still be running after ackGrace. If a client library has
// promised to stop the attempt by a later deadline, the restart waits for that deadline.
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
