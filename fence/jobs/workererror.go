package jobs

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// A worker reports the error of a run on the event socket, and answers the job on its channel. Either can come first, and the
// answer never waits for the report. An error that comes second amends the record of its run; see [Record.Amends].
//
// An error is left out in these cases:
//
//   - The sidecar repeats the run. The record has the sidecar's cause, and the error is usually its effect.
//   - More than maxEndedAttempts runs have ended since.
//   - The report has no message id, and several runs have had its lease, or the worker also uses that lease outside jobs. Such an
//     error goes only to a run that is open, is not acknowledged afterwards, and has seen no other such error.

// WorkerError is the error with which a run has failed in the worker. It is masked and bounded.
type WorkerError struct {
	Type string
	// Text is the type, and the first line of the message unless a setting leaves that out.
	Text string
}

// ErrorReport is what a worker says about a failed run.
type ErrorReport struct {
	Error WorkerError
	// LeaseID is empty for a job without a lease.
	LeaseID string
	// MessageID identifies a job without a lease, or one of several that share their lease. It may be empty.
	MessageID string
	// MayUse says which leases the worker may use; nil allows all. A worker with such a limit reports only jobs with leases.
	MayUse func(leaseclient.Identity) bool
}

// attemptErrors has the errors that were reported while a run was open.
type attemptErrors struct {
	own WorkerError
	// shared is the latest error that is that of one of several runs of the lease. sharedCount counts such errors.
	shared      WorkerError
	sharedCount int
}

// workerLostError is the type of the error with which Celery reports the end of a task's process.
const workerLostError = "WorkerLostError"

// setOwn records the latest error of a run. The end of a process does not replace the error that has caused it.
func (e *attemptErrors) setOwn(latest WorkerError) {
	if latest.Type != workerLostError || e.own == (WorkerError{}) {
		e.own = latest
	}
}

// of returns the error of a run with an outcome; zero for none.
func (e attemptErrors) of(outcome Outcome) WorkerError {
	switch {
	case outcome == Repeated:
		return WorkerError{}
	case e.own == WorkerError{} && outcome != Acknowledged && e.sharedCount == 1:
		return e.shared
	}
	return e.own
}

// reportedAttempt is a run that a report may mean. Either open or ended is set.
type reportedAttempt struct {
	messageID string
	open      *attemptErrors
	ended     *endedAttempt
}

// RecordError gives a worker's error to the record of its run. It decides nothing about the job.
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
	// Runs with one message id are those of one job, and the latest is meant.
	if latest := attempts[0]; latest.open != nil {
		latest.open.setOwn(report.Error)
	} else {
		t.amend(latest.ended, report.Error)
	}
}

// RecordRecovery withdraws the error of an open run, since the worker has repeated the work with success.
func (t *Table) RecordRecovery(leaseID string, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if attempts := t.attemptsWithLease(leaseID, may); len(attempts) == 1 && attempts[0].open != nil {
		attempts[0].open.own = WorkerError{}
	}
}

// reportedAttempts returns the runs that a report may mean: the open ones, and then the ended ones, the newest first. t.mu must be held.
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

// attemptsWithLease returns the runs of a lease that a worker may use. t.mu must be held.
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

// attemptsWithoutLease returns the runs of the jobs without a lease. t.mu must be held.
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

// shareError notes an error with each open run that may have had it.
func shareError(attempts []reportedAttempt, e WorkerError) {
	for _, attempt := range attempts {
		if attempt.open != nil {
			attempt.open.shared = e
			attempt.open.sharedCount++
		}
	}
}

// amend reports the record of an ended run again, with its error. t.mu must be held.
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
