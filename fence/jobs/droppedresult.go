package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
)

// The kinds of alert that a [Table] raises.
const (
	AlertLostResult = alerts.KindLostResult
	AlertJobFailing = alerts.KindFailing
	AlertSuperseded = alerts.KindSuperseded
	AlertSharedLock = alerts.KindSharedLock
	// AlertJobRefused is raised for a job whose writes were refused in several attempts.
	AlertJobRefused = "job_refused"
)

// Label identifies a job in output for operators.
type Label = alerts.Label

// DroppedResult describes a refused write whose job won't be retried; see [Table.DroppedResults].
type DroppedResult = alerts.DroppedResult

func (j *job) label() Label {
	return Label{Queue: j.Queue, Kind: j.Kind, MessageID: j.MessageID, Title: j.Decision.Title}
}

// alert converts the failed write to the form that package alerts uses.
func (w FailedWrite) alert() alerts.Write {
	return alerts.Write{
		Key: w.Key, Document: w.Document, TargetID: w.TargetID, Cause: w.Cause, Lock: w.Lock, Temporary: w.Fault == Refused,
		Code: w.Code, Bulk: w.Bulk, ForJob: w.forJob,
	}
}

// hasJobFor reports whether w has the same key as a job that is at the worker or has just finished.
// t.mu must be held.
func (t *Table) hasJobFor(w FailedWrite) bool {
	hasKey := func(j *job) bool { return j.key.id.TargetID == w.TargetID }
	return slices.ContainsFunc(t.byState[atWorker], hasKey) || t.finished.recent(w.Lock) != nil
}

// mayBeOfBatch reports whether w's bulk request could hold the results of several jobs, one job for
// each key in the request. It considers only jobs without a lease whose keys are unknown. It
// returns false if a job with a lease could have made the write, because that is more likely. t.mu
// must be held.
func (t *Table) mayBeOfBatch(w FailedWrite) bool {
	hasLeasedWriter := w.SentLeaseID != "" || len(t.byState[atWorker]) > 0
	return w.TargetID != "" && !hasLeasedWriter && w.Bulk.MayBeBatchOf(t.jobsOfUnknownKeys())
}

// jobsOfUnknownKeys counts the jobs without a lease that may have made a write to any key. The
// table can't rule these jobs out, because it can't search their messages for the key. It skips
// jobs that a rule exempts from leases, because they aren't supposed to make fenced writes. t.mu
// must be held.
func (t *Table) jobsOfUnknownKeys() (n int) {
	all := &t.unleased
	for _, u := range all.atWorker {
		if u.Keyless == nil && !u.isExempt() {
			n++
		}
	}
	if time.Since(all.lastFinish) <= finishedRetention {
		n += len(all.finishes)
	}
	return n
}

// DroppedResults returns the most recent dropped results (refused writes whose jobs weren't
// retried), newest first.
func (t *Table) DroppedResults() []DroppedResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.DroppedResults()
}

// Advise logs and stores the policy advice for a write that was allowed only because the sidecar is
// in observe mode. It doesn't attribute the write to any job.
func (t *Table) Advise(w FailedWrite) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withHint(w)
}

// withHint returns w with its policy advice appended to the cause, and reports that advice to the
// operator. It returns w unchanged unless the refusal is permanent and has advice. t.mu must be
// held.
func (t *Table) withHint(w FailedWrite) FailedWrite {
	if advice := w.Hint.String(); w.Fault == Permanent && advice != "" {
		t.alerts.Advise(t.opts.Policy(), w.Hint, w.alert())
		w.Cause += alerts.AdviceSeparator + advice
	}
	return w
}

// Hints returns advice on how to fix the writes that the current policy has refused.
func (t *Table) Hints() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.Hints(t.opts.Policy())
}
