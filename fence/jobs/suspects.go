package jobs

import (
	"slices"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// Operators resend the jobs that are listed in a dropped result, so the list must not include
// healthy jobs. The rules in this file choose which jobs are listed as suspects. They have no
// effect on how jobs or writes are handled.
//
//   - A write that carries the lease ID of a finished attempt came from that attempt.
//   - A job that has sent its own lease ID didn't make a write that carries a different lease ID.
//   - Such a job also didn't make a write without a lease ID, if there is a more likely writer: a
//     job without a lease, or a rejected job that never sent its lease ID. If there is no such
//     writer, the job may have omitted the header.
//   - A job that hasn't written yet may still be in the client's prefetch buffer. If the worker's
//     jobs have always sent their lease IDs, that job didn't make a write to the key of a job
//     without a lease.

// endedAttemptsFor returns the finished attempts that ran under the lease ID that w carries. It
// returns nil for a lease that outlives its jobs, because the worker also uses such a lease outside
// of jobs. t.mu must be held.
func (t *Table) endedAttemptsFor(w FailedWrite) []*endedAttempt {
	if w.SentLeaseID == "" || t.outlivesJobs(w.SentLeaseID) {
		return nil
	}
	return t.ended.withLease(w.SentLeaseID)
}

// attributeToEnded reports w as a dropped result of one of the given finished attempts. It ignores
// attempts whose jobs were retried or requeued. t.mu must be held.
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

// suspectsAmong returns the labels of the jobs in writers that may have made the failed write w.
// Jobs that have w's key or lease ID are listed first.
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

// leasedSuspects returns the labels of the jobs in leased that may have made the failed write w.
// Unlike suspectsAmong, it leaves a job out if one of the worker's jobs without a lease is more
// likely to have made the write.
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

// mayWrite reports whether the worker has a job that unintentionally lacks a lease, and so may
// attempt fenced writes. Jobs that a rule exempts from leases aren't supposed to make any.
func (all *unleasedJobs) mayWrite() bool {
	return slices.ContainsFunc(all.atWorker, func(u *unleasedJob) bool { return !u.isExempt() })
}

// haveKey reports whether the worker has a job without a lease whose message contains the given
// key, but in a field that the queue's rule doesn't read.
func (all *unleasedJobs) haveKey(targetID string) bool {
	return slices.ContainsFunc(all.atWorker, func(u *unleasedJob) bool { return u.Keyless.Has(targetID) })
}

// unsuspectIfUnleasedWriter is called when j sends its lease ID for the first time. Each of j's
// refused writes has a list of suspects (the jobs that may have made it). If that list includes a
// job without a lease, j is removed from the list. t.mu must be held.
func (j *job) unsuspectIfUnleasedWriter() {
	j.writes.permanent.RemoveSuspect(j.label(), j.key.id.TargetID, (*alerts.Refusal).SuspectsUnleased)
}

// unsuspectOthers narrows down the suspects for j's refused writes. If the worker rejected j and j
// never sent its lease ID, j is the most likely writer, so jobs that did send their lease IDs are
// removed as suspects. t.mu must be held.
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
