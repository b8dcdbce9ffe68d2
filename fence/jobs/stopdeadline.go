package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A library can end a lost run by force, and promises how long that takes. Until its report, or
// until that time is over, the job's second run gets no lease. So each write of the lost run gets
// the lost lease, whatever the order and the pace of its clean-up.
//
//   - The second run keeps its place, and is not requeued for another replica.
//   - The wait raises no alert. A later job causes a restart of the worker only after the
//     promised time, or after ackGrace.
//   - The state file has no deadline. The library repeats its time to a restarted sidecar.
//   - Under lost_job: names_lease nothing waits, since a write without a name gets the lost lease
//     also beside the second run.
//
// The wait has these costs:
//
//   - A clean-up that hangs holds its target on every replica, if the second run returns to this
//     sidecar. So does a killed worker whose process the sidecar cannot see.
//   - Under on_conflict: requeue, the second run is returned once in each FENCERIDER_LEND_WAIT. The
//     default grace of Celery's library is shorter than that, and costs no return.
//   - After a reconnect, Celery can give a job of another target to the stopping process. That job
//     starts after the exit of that process.

// stopDeadline is when a worker must have reported a lost run as stopped. The worker announces that time.
type stopDeadline struct {
	// within is the promised time, or zero.
	within time.Duration
	// due is the boot time at which that time is over. It is set once the job is lost.
	due time.Duration
}

// start begins the promised time at the boot time of the loss.
func (d *stopDeadline) start(loss time.Duration) {
	if d.within > 0 {
		d.due = max(d.due, loss+d.within)
	}
}

// addPause adds a pause of this process, which may have suspended the worker, too.
func (d *stopDeadline) addPause(from, to time.Duration) {
	if d.due > from {
		d.due = min(d.due+to-from, to+d.within)
	}
}

// SetStopDeadline records that the worker calls for [Table.RecordStopped] within a time after the loss of
// a lease. may says which leases the worker may use; nil allows all.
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

// longestStopTime bounds the time that a worker can promise. The job's time limit is the longest
// wait for any lost job, but a very short limit must not cut an ordinary clean-up short.
func (j *job) longestStopTime() time.Duration { return max(j.limit.Timeout(), ackGrace) }

// isStopping reports whether the worker still has time to report this lost job as stopped.
func (j *job) isStopping() bool { return j.stopDeadline.due > 0 && j.t.now() < j.stopDeadline.due }

// awaitsStop reports whether a lost job that is stopping could use the lease of j. t.mu must be
// held.
func (j *job) awaitsStop() bool {
	if j.Decision.StaleAttempt == policy.SendsLeaseID {
		return false
	}
	return slices.ContainsFunc(j.possibleBlockers(), func(l *job) bool {
		couldUseLease := l.key == j.key || j.leaseUsableBy(l)
		return couldUseLease && l.isStopping()
	})
}

// mustWaitForStale reports whether a lost job prevents handing out j. t.mu must be held.
func (j *job) mustWaitForStale() bool { return j.updateBlockedByStale() || j.awaitsStop() }
