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
	// AlertJobRefused is for a job that has had a write refused in several runs.
	AlertJobRefused = "job_refused"
)

// Label names a job for an operator.
type Label = alerts.Label

// DroppedResult is an entry of [Table.DroppedResults].
type DroppedResult = alerts.DroppedResult

func (j *job) label() Label {
	return Label{Queue: j.Queue, Kind: j.Kind, MessageID: j.MessageID, Title: j.Decision.Title}
}

// alert returns what an alert says of the write.
func (w FailedWrite) alert() alerts.Write {
	return alerts.Write{
		Key: w.Key, Document: w.Document, TargetID: w.TargetID, Cause: w.Cause, Lock: w.Lock, Temporary: w.Fault == Refused,
		Code: w.Code, Bulk: w.Bulk, ForJob: w.forJob,
	}
}

// hasJobFor reports whether a write has the target of a job in hand, or of one that has just finished. t.mu must be held.
func (t *Table) hasJobFor(w FailedWrite) bool {
	hasKey := func(j *job) bool { return j.key.id.TargetID == w.TargetID }
	return slices.ContainsFunc(t.byState[atWorker], hasKey) || t.finished.recent(w.Lock) != nil
}

// mayBeOfBatch reports whether each target of a write's bulk may be that of a job with an unknown key. A job with a lease is
// the likelier author. t.mu must be held.
func (t *Table) mayBeOfBatch(w FailedWrite) bool {
	hasLeasedWriter := w.SentLeaseID != "" || len(t.byState[atWorker]) > 0
	return w.TargetID != "" && !hasLeasedWriter && w.Bulk.MayBeBatchOf(t.jobsOfUnknownKeys())
}

// jobsOfUnknownKeys counts the jobs without a lease that may have made a write, and whose messages cannot be searched for its
// target. Jobs that a rule exempts do not count, since they are meant to make no fenced write. t.mu must be held.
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

// DroppedResults returns the latest lost results, the newest first.
func (t *Table) DroppedResults() []DroppedResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.DroppedResults()
}

// Advise logs and lists the hint of a write that observe mode lets pass. It charges no job.
func (t *Table) Advise(w FailedWrite) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withHint(w)
}

// withHint adds the hint of a permanent refusal to its cause, and tells the operator. t.mu must be held.
func (t *Table) withHint(w FailedWrite) FailedWrite {
	if advice := w.Hint.String(); w.Fault == Permanent && advice != "" {
		t.alerts.Advise(t.opts.Policy(), w.Hint, w.alert())
		w.Cause += alerts.AdviceSeparator + advice
	}
	return w
}

// Hints returns the advice for the writes that the current policy has refused.
func (t *Table) Hints() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.Hints(t.opts.Policy())
}
