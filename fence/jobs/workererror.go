package jobs

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// A worker reports an attempt's error on the event socket, and acknowledges or rejects the job on
// its AMQP channel. Either can arrive first, and the ack or reject never waits for the error
// report. If the error arrives second, the attempt's record is amended; see [Record.Amends].
//
// A reported error isn't recorded in these cases:
//
//   - The sidecar is retrying the job. The record then shows the sidecar's retry cause, which
//     usually also caused the error.
//   - More than maxEndedAttempts attempts have ended since the attempt in question.
//   - The report is ambiguous: it has no message ID, and its lease was used by several attempts or
//     is also used outside of jobs. Such an error is recorded only for an attempt that is still
//     open, isn't acknowledged afterward, and receives no other ambiguous error.

// WorkerError is the error with which an attempt failed in the worker. Its text has already been
// redacted and truncated.
type WorkerError struct {
	Type string
	// Text is the error type followed by the first line of the error message. A setting can exclude
	// the message.
	Text string
	// Retried is set if the worker has published a retry message. Type and Text are then empty if
	// the job asked for the retry without an error.
	Retried bool
}

// ErrorReport is a worker's report that an attempt failed with an error.
type ErrorReport struct {
	Error WorkerError
	// LeaseID is empty for a job without a lease.
	LeaseID string
	// MessageID identifies the job if it has no lease, or shares its lease with other jobs. It may
	// be empty.
	MessageID string
	// MayUse reports whether the worker is allowed to use the lease of an identity. If it is nil,
	// all leases are allowed. If it is set, reports about jobs without a lease are ignored.
	MayUse func(leaseclient.Identity) bool
}

// attemptErrors holds the errors that the worker reported while an attempt was in progress.
type attemptErrors struct {
	own WorkerError
	// shared is the latest ambiguous error: one that could belong to any of several attempts under
	// the same lease. sharedCount counts such errors.
	shared      WorkerError
	sharedCount int
}

// workerLostError is the error type that Celery reports when the process running a task exits.
const workerLostError = "WorkerLostError"

// setOwn records an error that is known to belong to this attempt. A WorkerLostError doesn't
// overwrite an earlier error, because the earlier error is what caused the process to exit.
func (e *attemptErrors) setOwn(latest WorkerError) {
	if latest.Type != workerLostError || e.own == (WorkerError{}) {
		e.own = latest
	}
}

// of returns the error to record for an attempt that ended with the given outcome, or the zero
// value if there is none.
func (e attemptErrors) of(outcome Outcome) WorkerError {
	switch {
	case outcome == Repeated:
		return WorkerError{}
	case e.own == WorkerError{} && outcome != Acknowledged && e.sharedCount == 1:
		return e.shared
	}
	return e.own
}

// reportedAttempt is an attempt that an [ErrorReport] may refer to. Exactly one of open and ended
// is set.
type reportedAttempt struct {
	messageID string
	open      *attemptErrors
	ended     *endedAttempt
}

// isRetried reports whether the worker has already reported a retry message for the attempt.
func (a reportedAttempt) isRetried() bool {
	if a.open != nil {
		return a.open.own.Retried
	}
	return a.ended.Retried
}

// isHealthy reports whether the attempt is in progress or acknowledged, and has no error.
func (a reportedAttempt) isHealthy() bool {
	if a.open != nil {
		return a.open.own == WorkerError{}
	}
	return a.ended.DisplayOutcome() == Acknowledged
}

// senderOf selects the attempt that reported e from the attempts of one job, which are ordered as
// [Table.reportedAttempts] returns them. That is normally the first. However, a retry message has
// the same ID as its job, and its attempt can start, and even report an error, before the retry's
// report arrives. A retry therefore goes to a healthy attempt if there is one, preferably to the one
// that ended last. Overlapping attempts with the same ID may thus swap their reports.
func senderOf(e WorkerError, attempts []reportedAttempt) reportedAttempt {
	if !e.Retried {
		return attempts[0]
	}
	i := slices.IndexFunc(attempts, func(a reportedAttempt) bool { return a.ended != nil })
	if i < 0 || !attempts[i].isHealthy() {
		i = slices.IndexFunc(attempts, reportedAttempt.isHealthy)
	}
	return attempts[max(i, 0)]
}

// RecordError adds an error that the worker reported to the record of the attempt that failed. It
// has no effect on how the job is handled.
func (t *Table) RecordError(report ErrorReport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	attempts := t.reportedAttempts(report)
	if len(attempts) == 0 {
		return
	}
	if report.MessageID == "" && (len(attempts) > 1 || t.outlivesJobs(report.LeaseID)) {
		shareError(attempts, report.Error)
		return
	}
	// A retry is an attempt's last report, so any later report comes from another attempt.
	if attempts = slices.DeleteFunc(attempts, reportedAttempt.isRetried); len(attempts) == 0 {
		return
	}
	if sender := senderOf(report.Error, attempts); sender.open != nil {
		sender.open.setOwn(report.Error)
	} else {
		t.amend(sender.ended, report.Error)
	}
}

// RecordRecovery clears the error of an attempt that is still in progress, because the worker has
// since retried the work successfully.
func (t *Table) RecordRecovery(leaseID string, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if attempts := t.attemptsWithLease(leaseID, may); len(attempts) == 1 && attempts[0].open != nil {
		attempts[0].open.own = WorkerError{}
	}
}

// reportedAttempts returns the attempts that report may refer to: first those in progress, and then
// the finished ones, newest first. t.mu must be held.
func (t *Table) reportedAttempts(report ErrorReport) []reportedAttempt {
	hasOtherID := func(attempt reportedAttempt) bool { return attempt.messageID != report.MessageID }
	if report.LeaseID == "" {
		if report.MessageID == "" || report.MayUse != nil {
			return nil
		}
		return slices.DeleteFunc(t.attemptsWithoutLease(), hasOtherID)
	}
	attempts := t.attemptsWithLease(report.LeaseID, report.MayUse)
	if len(attempts) > 1 && report.MessageID != "" {
		return slices.DeleteFunc(attempts, hasOtherID)
	}
	return attempts
}

// attemptsWithLease returns the open and finished attempts under the given lease. If may is
// non-nil, only attempts for identities that it allows are included. t.mu must be held.
func (t *Table) attemptsWithLease(leaseID string, may func(leaseclient.Identity) bool) []reportedAttempt {
	var attempts []reportedAttempt
	for _, j := range t.jobsWithLease(leaseID) {
		if j.attempt.open && (may == nil || may(j.key.id)) {
			attempts = append(attempts, reportedAttempt{messageID: j.MessageID, open: &j.attempt.errors})
		}
	}
	for _, attempt := range t.ended.withLease(leaseID) {
		if may == nil || may(attempt.Lock) {
			attempts = append(attempts, reportedAttempt{messageID: attempt.MessageID, ended: attempt})
		}
	}
	return attempts
}

// attemptsWithoutLease returns the open and finished attempts of jobs without a lease. t.mu must be
// held.
func (t *Table) attemptsWithoutLease() []reportedAttempt {
	var attempts []reportedAttempt
	for _, u := range t.unleased.atWorker {
		attempts = append(attempts, reportedAttempt{messageID: u.MessageID, open: &u.errors})
	}
	for _, attempt := range t.ended.withLease("") {
		attempts = append(attempts, reportedAttempt{messageID: attempt.MessageID, ended: attempt})
	}
	return attempts
}

// shareError records an ambiguous error on each of the given attempts that is still in progress,
// because it could belong to any of them.
func shareError(attempts []reportedAttempt, e WorkerError) {
	for _, attempt := range attempts {
		if attempt.open != nil {
			attempt.open.shared = e
			attempt.open.sharedCount++
		}
	}
}

// amend adds a late error to the record of a finished attempt, and emits the record again. It does
// nothing if the sidecar retried the job, or if the record already has an error. t.mu must be held.
func (t *Table) amend(attempt *endedAttempt, e WorkerError) {
	if attempt.Outcome == Repeated || attempt.Error != "" {
		return
	}
	attempt.setError(e)
	t.amendPendingRequeue(attempt.Record)
	amendment := attempt.Record
	amendment.IsAttempt = false
	amendment.Amends = true
	t.opts.OnRecord(amendment)
}
