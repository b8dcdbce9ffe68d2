package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A client library can stop a stale attempt by force, and tells the sidecar how long that takes at
// most. The job's retry gets no lease until the library reports that the attempt has stopped, or
// until that time has passed. Every write from the stale attempt is therefore assigned to its old
// lease and refused, however slowly and in whatever order the attempt cleans up.
//
//   - The retry keeps its position, and isn't requeued for another replica.
//   - The wait raises no alert. A later job causes a worker restart only after the promised time or
//     ackGrace has passed.
//   - The deadline isn't saved in the state file. The library sends it again to a restarted
//     sidecar.
//   - Under "lost_job: names_lease", the retry doesn't wait, because a write without a lease ID is
//     assigned to the old lease even while the retry is running.
//
// The wait has these costs:
//
//   - If the retry is delivered to this sidecar, a cleanup that hangs blocks the key on every
//     replica. So does a killed worker whose process the sidecar can't see.
//   - Under "on_conflict: requeue", the retry is requeued once per FENCERIDER_LEND_WAIT. The Celery
//     library's default grace period is shorter than that, so it causes no requeue.
//   - After a reconnect, Celery can assign a job for another key to the process that is stopping.
//     That job starts only after the process has exited.

// stopDeadline is the deadline by which a worker has promised to stop a stale attempt and report it
// as stopped.
type stopDeadline struct {
	// within is how long the worker has promised to take at most, or zero if it made no promise.
	within time.Duration
	// due is when the promised time runs out, on the boot clock. It is zero until the attempt
	// becomes stale.
	due time.Duration
}

// start starts counting the promised time from loss, the time on the boot clock at which the
// attempt became stale.
func (d *stopDeadline) start(loss time.Duration) {
	if d.within > 0 {
		d.due = max(d.due, loss+d.within)
	}
}

// addPause extends the deadline by a period during which this process was suspended, because the
// worker may have been suspended too.
func (d *stopDeadline) addPause(from, to time.Duration) {
	if d.due > from {
		d.due = min(d.due+to-from, to+d.within)
	}
}

// SetStopDeadline records the worker's promise that, if the given lease is lost, it will stop the
// attempt within the given time and report that through [Table.RecordStopped]. may reports which
// leases the worker is allowed to use; nil allows all.
func (t *Table) SetStopDeadline(leaseID string, within time.Duration, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range t.jobsWithLease(leaseID) {
		if may != nil && !may(j.key.id) {
			continue
		}
		j.stopDeadline.within = max(j.stopDeadline.within, min(within, j.longestStopTime()))
		if j.state == stale {
			j.stopDeadline.start(j.since)
		}
	}
}

// longestStopTime returns the most time that a worker can request for stopping a stale attempt.
// This is normally the job's timeout, which is how long the table waits for any stale attempt. It
// is at least ackGrace, so that a very short timeout doesn't cut an ordinary cleanup short.
func (j *job) longestStopTime() time.Duration { return max(j.limit.Timeout(), ackGrace) }

// isStopping reports whether the worker has promised to stop the stale attempt j, and the deadline
// for that hasn't passed yet.
func (j *job) isStopping() bool { return j.stopDeadline.due > 0 && j.t.now() < j.stopDeadline.due }

// awaitsStop reports whether j must wait for a stale attempt that the worker is still stopping,
// because that attempt could write under j's lease. t.mu must be held.
func (j *job) awaitsStop() bool {
	if j.Decision.StaleAttempt == policy.SendsLeaseID {
		return false
	}
	return slices.ContainsFunc(j.possibleBlockers(), func(l *job) bool {
		couldUseLease := l.key == j.key || j.leaseUsableBy(l)
		return couldUseLease && l.isStopping()
	})
}

// mustWaitForStale reports whether a stale attempt prevents j from being delivered to the worker.
// t.mu must be held.
func (j *job) mustWaitForStale() bool { return j.updateBlockedByStale() || j.awaitsStop() }
