package jobs

import (
	"slices"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// An operator sends the job of a lost result again, so a report must not name a healthy job. The rules of this file choose the
// jobs that a report names. They decide nothing about a job or a write.
//
//   - A write that names the lease of an ended run is that run's.
//   - A job that has named its own lease has not made a write that names another one.
//   - Nor has it made a write without a name, if there is a likelier author: a job without a lease, or a job that is rejected
//     and has never named its lease. Without such an author, the job may have forgotten the header.
//   - A job that has not written yet may wait in the client's buffer. It has not made a write for the key of a job without a lease,
//     if the worker's jobs have always named their leases.

// endedAttemptsFor returns the ended runs of the lease that a write names. A lease that outlives its jobs has none, since the worker
// also uses it outside them. t.mu must be held.
func (t *Table) endedAttemptsFor(w FailedWrite) []*endedAttempt {
	if w.SentLeaseID == "" || t.outlivesJobs(w.SentLeaseID) {
		return nil
	}
	return t.ended.withLease(w.SentLeaseID)
}

// attributeToEnded reports that one of these ended runs has lost the result w. It skips the runs that are repeated or requeued.
// t.mu must be held.
func (t *Table) attributeToEnded(attempts []*endedAttempt, w FailedWrite) {
	var suspects []Label
	for _, attempt := range attempts {
		if attempt.Outcome != Repeated && attempt.Outcome != Requeued {
			suspects = append(suspects, attempt.Label)
		}
	}
	if len(suspects) == 0 {
		return
	}
	lease := leaseclient.Ref{
		Identity: attempts[0].Lock,
		LeaseID:  w.SentLeaseID,
		Token:    attempts[0].Token,
	}
	t.attributeToFinished(w, alerts.NewFinishedRefusal(w.alert(), lease, suspects...))
}

// suspectsAmong returns the labels of the authors that may have made w.
// A job of w's target comes first.
func suspectsAmong(w FailedWrite, writers []*job) (all []Label) {
	for _, j := range writers {
		sentOtherLeaseID := w.SentLeaseID != "" && w.SentLeaseID != j.ref.LeaseID
		switch {
		case !j.mayHaveWritten(w):
		case j.sentLeaseID && sentOtherLeaseID:
		case w.isFor(j.ref):
			all = slices.Insert(all, 0, j.label())
		case !w.carriesLeaseID():
			all = append(all, j.label())
		}
	}
	return all
}

// leasedSuspects is suspectsAmong beside the jobs without a lease.
func (all *unleasedJobs) leasedSuspects(w FailedWrite, leased []*job) []Label {
	if !all.mayWrite() || w.carriesLeaseID() {
		return suspectsAmong(w, leased)
	}
	haveKey := all.haveKey(w.TargetID)
	isCleared := func(j *job) bool {
		if j.sentLeaseID {
			return haveKey || !w.isFor(j.ref)
		}
		return haveKey && !w.isFor(j.ref) && j.t.leaseIDUsage == alwaysSendsLeaseID
	}
	return suspectsAmong(w, slices.DeleteFunc(slices.Clone(leased), isCleared))
}

// mayWrite reports whether a job in hand lacks its lease by mistake. An exempt job is meant to make no fenced write.
func (all *unleasedJobs) mayWrite() bool {
	return slices.ContainsFunc(all.atWorker, func(u *unleasedJob) bool { return !u.isExempt() })
}

// haveKey reports whether a job in hand has a key in a place that its rule does not read.
func (all *unleasedJobs) haveKey(targetID string) bool {
	return slices.ContainsFunc(all.atWorker, func(u *unleasedJob) bool { return u.Keyless.Has(targetID) })
}

// unsuspectIfUnleasedWriter clears a job that has just named its lease for the first time. t.mu must be held.
func (j *job) unsuspectIfUnleasedWriter() {
	j.writes.permanent.RemoveSuspect(j.label(), j.key.id.TargetID, (*alerts.Refusal).SuspectsUnleased)
}

// unsuspectOthers clears the jobs that have named their leases, if this job is the likelier author. t.mu must be held.
func (j *job) unsuspectOthers() {
	if j.sentLeaseID || j.attempt.outcome != Rejected || len(j.writes.permanent) == 0 {
		return
	}
	suspectsThis := func(r *alerts.Refusal) bool { return r.Suspects(j.label()) }
	for _, other := range j.t.byState[atWorker] {
		if other.sentLeaseID && other.label() != j.label() {
			j.writes.permanent.RemoveSuspect(other.label(), other.key.id.TargetID, suspectsThis)
		}
	}
}
