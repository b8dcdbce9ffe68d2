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
//   - More than maxEndedRuns runs have ended since.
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
	// May says which leases the worker may use; nil allows all. A worker with such a limit reports only jobs with leases.
	May func(leaseclient.Identity) bool
}

// runErrors has the errors that were reported while a run was open.
type runErrors struct {
	own WorkerError
	// shared is the latest error that is that of one of several runs of the lease. sharedCount counts such errors.
	shared      WorkerError
	sharedCount int
}

// processExit is the type of the error with which Celery reports the end of a task's process.
const processExit = "WorkerLostError"

// setOwn records the latest error of a run. The end of a process does not replace the error that has caused it.
func (e *runErrors) setOwn(latest WorkerError) {
	if latest.Type != processExit || e.own == (WorkerError{}) {
		e.own = latest
	}
}

// of returns the error of a run with an outcome; zero for none.
func (e runErrors) of(outcome Outcome) WorkerError {
	switch {
	case outcome == Repeated:
		return WorkerError{}
	case e.own == WorkerError{} && outcome != Acknowledged && e.sharedCount == 1:
		return e.shared
	}
	return e.own
}

// reportedRun is a run that a report may mean. Either open or ended is set.
type reportedRun struct {
	messageID string
	open      *runErrors
	ended     *endedRun
}

// NoteError gives a worker's error to the record of its run. It decides nothing about the job.
func (t *Table) NoteError(report ErrorReport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	runs := t.reportedRuns(report)
	if len(runs) == 0 {
		return
	}
	if report.MessageID == "" && (len(runs) > 1 || t.outlivesJobs(report.LeaseID)) {
		shareError(runs, report.Error)
		return
	}
	// Runs with one message id are those of one job, and the latest is meant.
	if latest := runs[0]; latest.open != nil {
		latest.open.setOwn(report.Error)
	} else {
		t.amend(latest.ended, report.Error)
	}
}

// NoteRecovery withdraws the error of an open run, since the worker has repeated the work with success.
func (t *Table) NoteRecovery(leaseID string, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if runs := t.runsWithLease(leaseID, may); len(runs) == 1 && runs[0].open != nil {
		runs[0].open.own = WorkerError{}
	}
}

// reportedRuns returns the runs that a report may mean: the open ones, and then the ended ones, the newest first. t.mu must be held.
func (t *Table) reportedRuns(report ErrorReport) []reportedRun {
	hasOtherID := func(run reportedRun) bool { return run.messageID != report.MessageID }
	if report.LeaseID == "" {
		if report.MessageID == "" || report.May != nil {
			return nil
		}
		return slices.DeleteFunc(t.runsWithoutLease(), hasOtherID)
	}
	runs := t.runsWithLease(report.LeaseID, report.May)
	if len(runs) > 1 && report.MessageID != "" {
		return slices.DeleteFunc(runs, hasOtherID)
	}
	return runs
}

// runsWithLease returns the runs of a lease that a worker may use. t.mu must be held.
func (t *Table) runsWithLease(leaseID string, may func(leaseclient.Identity) bool) []reportedRun {
	var runs []reportedRun
	for _, j := range t.holders(leaseID) {
		if j.run.open && (may == nil || may(j.target.id)) {
			runs = append(runs, reportedRun{messageID: j.MessageID, open: &j.run.errors})
		}
	}
	for _, run := range t.ended.under(leaseID) {
		if may == nil || may(run.Lock) {
			runs = append(runs, reportedRun{messageID: run.MessageID, ended: run})
		}
	}
	return runs
}

// runsWithoutLease returns the runs of the jobs without a lease. t.mu must be held.
func (t *Table) runsWithoutLease() []reportedRun {
	var runs []reportedRun
	for _, u := range t.unleased.inHand {
		runs = append(runs, reportedRun{messageID: u.MessageID, open: &u.errors})
	}
	for _, run := range t.ended.under("") {
		runs = append(runs, reportedRun{messageID: run.MessageID, ended: run})
	}
	return runs
}

// shareError notes an error with each open run that may have had it.
func shareError(runs []reportedRun, e WorkerError) {
	for _, run := range runs {
		if run.open != nil {
			run.open.shared = e
			run.open.sharedCount++
		}
	}
}

// amend reports the record of an ended run again, with its error. t.mu must be held.
func (t *Table) amend(run *endedRun, e WorkerError) {
	if run.Outcome == Repeated || run.Error != "" {
		return
	}
	run.setError(e)
	t.amendPendingRequeue(run.Record)
	amendment := run.Record
	amendment.IsRun = false
	amendment.Amends = true
	t.opts.OnRun(amendment)
}
