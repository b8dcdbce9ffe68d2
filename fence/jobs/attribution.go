package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/alerts"
)

// A refused write ends in a second run, in a successful retry, or in one alert. For a write that names no lease, the table can
// only guess the job, which has these limits:
//
//   - A write that names the target of a lost job counts as that job's, whoever has made it. It raises no alert.
//   - A temporary refusal beside jobs in hand counts as theirs, even if an acknowledged job has made the write.
//   - If both a job with a lease and one without may have made the write, the first runs again, and the second raises the alert.
//   - Under unleased_writes: pass, a failure at CouchDB repeats only the job whose key the write names.
//   - If a worker names its leases, a write that forgets the header beside a lost job of its key is refused, and raises the alert.

// WriteFailed implements [Results].
//
// A write that names the lease of a job is charged to that job alone. suspects.go says which jobs a lost result names.
// Another write is charged to the job of its target, even if another job has made it. If several jobs share the write's lease
// (per_target: many), all of them run again. Without such a job, and under acquire: on_write, the write is charged to all jobs
// in hand. A job also runs again if its write is refused because the stored document has a higher fencing token.
func (t *Table) WriteFailed(w FailedWrite) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.alerts.RecordFailedWrite(w.Key)
	t.recordServerFault(w.Fault)
	w.forJob = w.Bulk != nil && (t.hasJobFor(w) || t.mayBeOfBatch(w))
	if w.SentLeaseID != "" && t.attemptStateOf(w.SentLeaseID) != fence.NoAttempt {
		t.attributeByLeaseID(w)
		return
	}
	writers := t.jobsWithLease(w.LeaseID)
	if w.Fault == LeaseRefused {
		t.attributeToSuccessors(writers, w)
		if len(writers) == 0 && t.staleLeases.has(w.LeaseID) {
			return // the write is that of a lost job, which runs again
		}
		// A write under the lease of a job that the worker still has was refused by the store or because of a stamp. The job
		// is not to blame, so it gets another run.
		w.Fault = Permanent
		if len(writers) > 0 {
			w.Fault = Refused
		}
	}
	w = t.withHint(w)
	if ended := t.endedAttemptsFor(w); len(ended) > 0 {
		t.attributeToEnded(ended, w)
		w.fromEndedAttempt = true
	}
	if len(writers) == 0 {
		writers = slices.DeleteFunc(slices.Clone(t.jobsOf(w.Identity)), func(j *job) bool { return j.state < atWorker })
	}
	switch f := t.finished.recent(w.Identity); {
	case len(writers) > 0:
		t.attributeToWriters(writers, w)
	case f != nil && w.fromEndedAttempt:
	case f != nil:
		t.attributeToFinished(w, t.unleased.refusalAfter(f, w))
	case len(t.byState[atWorker])+len(t.unleased.atWorker) > 0:
		attributeToJobs(t.byState[atWorker], w, t.unleased.attribute(w, t.byState[atWorker]))
	case !w.fromEndedAttempt:
		t.attributeToLastFinished(w)
	}
}

// attributeByLeaseID charges a failed write to the jobs of the lease that it names. A lost job runs again in any case. t.mu must be held.
func (t *Table) attributeByLeaseID(w FailedWrite) {
	if w.Fault == LeaseRefused {
		w.Fault = Refused
	}
	t.attributeToWriters(t.jobsWithLease(w.SentLeaseID), t.withHint(w))
}

// attributeToWriters charges a failed write to the jobs of its lease or its target. t.mu must be held.
func (t *Table) attributeToWriters(writers []*job, w FailedWrite) {
	if len(writers) == 1 && !w.Fault.AtServer() && !w.lacksLeaseID {
		writers[0].writes.refusedOwn = true
	}
	var refusal *alerts.Refusal
	if w.MayBeUnleased || w.lacksLeaseID && t.unleased.haveKey(w.TargetID) {
		refusal = t.unleased.attribute(w, writers)
	}
	attributeToJobs(writers, w, refusal)
}

// attributeToJobs records a failed write with each job that may have made it. refusal is that of the jobs without a lease, or nil.
func attributeToJobs(writers []*job, w FailedWrite, refusal *alerts.Refusal) {
	if refusal == nil && !w.fromEndedAttempt {
		refusal = alerts.NewLeasedRefusal(w.alert(), suspectsAmong(w, writers)...)
	}
	blame := func(j *job) {
		if !w.fromEndedAttempt {
			j.recordPermanentRefusal(refusal)
		}
	}
	for _, j := range writers {
		switch {
		case !j.mayHaveWritten(w):
		case w.Fault == Permanent, w.Fault == DroppedAfterRefusal && j.retryState().dropped >= maxDroppedWriteRetries:
			blame(j)
		case j.finishing && !w.Fault.AtServer():
			// If the release succeeds, the job does not run again.
			blame(j)
			j.recordFailedWrite(w)
		default:
			j.recordFailedWrite(w)
		}
	}
}

// mayHaveWritten reports whether the worker that has made a write may have the job in hand.
func (j *job) mayHaveWritten(w FailedWrite) bool {
	return j.state == atWorker && (w.MayUse == nil || w.MayUse(j.key.id))
}

// retryGrace is how long a worker may pause between two attempts of a write. An attempt also has the write timeout.
const retryGrace = 10 * time.Second

// attributeToLastFinished handles a failed write while the worker has no job in hand, if an acknowledged job may still run. t.mu
// must be held.
func (t *Table) attributeToLastFinished(w FailedWrite) {
	since := time.Since(t.unleased.lastFinish)
	behindUnleased := since <= finishedRetention
	if n := len(t.finished.all); n > 0 {
		since = min(since, time.Since(t.finished.all[n-1].at))
	}
	// A lost run may have made the write, although the write has not got its lease.
	mayBeStale := func() bool {
		return w.SentLeaseID == "" && (len(t.byState[stale]) > 0 || t.staleLeases.mayWrite(w.TargetID, t.now()))
	}
	if behindUnleased || since <= UnobservedJobTimeout && w.Key != "" && !mayBeStale() {
		t.attributeToFinished(w, t.refusalOutsideJob(w))
	}
}

// refusalOutsideJob describes a refused write while no job is in hand. The write may be a timer's, so a finished job is named only
// if it has the write's key or lease. t.mu must be held.
func (t *Table) refusalOutsideJob(w FailedWrite) *alerts.Refusal {
	last := t.unleased.last
	if last != nil && last.Keyless.Has(w.TargetID) {
		return unleasedRefusal(w, last)
	}
	for _, f := range slices.Backward(t.finished.all) {
		if w.isFor(f.ref) {
			return alerts.NewFinishedRefusal(w.alert(), f.ref, f.label)
		}
	}
	if time.Since(t.unleased.lastFinish) <= finishedRetention && !w.carriesLeaseID() {
		w.Cause = cmp.Or(last.Kind, "a job") + " had no lease, and may have written after its acknowledgement; " + w.Cause
	}
	return alerts.NewRefusalOutsideJob(w.alert())
}

// attributeToFinished handles the failed write of a job that does not run again. t.mu must be held.
func (t *Table) attributeToFinished(w FailedWrite, refusal *alerts.Refusal) {
	if !w.Fault.AtServer() {
		t.alerts.AttributeToFinished(w.alert(), refusal)
	}
}
