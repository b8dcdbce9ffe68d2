package alerts

import (
	"time"

	"go.uber.org/zap"
)

// TimedOutJob is a job that has timed out again after an earlier attempt also timed out.
type TimedOutJob struct {
	Label
	TargetID string
	// Limit describes the timeout that the attempt exceeded.
	Limit string
}

// timeouts collects repeated timeouts until the next alert. All jobs that a worker has prefetched
// behind a hanging job time out together, so they share one log line.
type timeouts struct {
	// count is the number of timeouts since the last alert, and first is the earliest of those
	// jobs. The first job is the likely culprit, because a hanging job times out before the jobs
	// prefetched behind it.
	first TimedOutJob
	count int
	// timer schedules the next alert. It is reset to nil after a whole [MinAlertInterval] without a
	// timeout.
	timer *time.Timer
}

// RecordRepeatedTimeout records a job's second or later timeout, and schedules a [KindFailing]
// alert. The alert is raised at most once per [MinAlertInterval], and covers all jobs.
func (b *Board) RecordRepeatedTimeout(j TimedOutJob) {
	t := &b.timeouts
	if t.count++; t.count == 1 {
		t.first = j
	}
	if t.timer == nil {
		t.timer = time.AfterFunc(failingAlertDelay, b.alertTimeouts)
	}
}

// alertTimeouts raises an alert if any jobs have timed out since the last alert. It runs on the
// timer.
func (b *Board) alertTimeouts() {
	b.opts.Lock.Lock()
	defer b.opts.Lock.Unlock()
	if b.closed || b.timeouts.count == 0 {
		b.timeouts.timer = nil
		return
	}
	b.logTimeouts()
	b.timeouts.timer.Reset(MinAlertInterval)
}

// closeTimeouts stops the alert timer, and immediately reports any timeouts that haven't been
// reported yet.
func (b *Board) closeTimeouts() {
	if b.timeouts.timer != nil {
		b.timeouts.timer.Stop()
	}
	if b.timeouts.count > 0 {
		b.logTimeouts()
	}
}

// logTimeouts raises the [KindFailing] alert for repeated timeouts, logging the details of the
// first unreported job and the total number of unreported timeouts.
func (b *Board) logTimeouts() {
	j := b.timeouts.first
	b.opts.OnAlert(KindFailing)
	b.opts.Logger.Error("a job keeps timing out: it hangs, or it waits behind a hanging job in the worker's prefetch buffer",
		zap.String("do", "run `fencerider why KEY`, then fix or cancel the hanging job; "+
			"see docs/runbook.md#a-job-that-keeps-timing-out"),
		zap.String("alert", KindFailing),
		zap.String("target_id", j.TargetID),
		zap.String("queue", j.Queue),
		FieldIfSet("kind", j.Kind),
		FieldIfSet("message_id", j.MessageID),
		zap.String("why", j.Limit),
		zap.Int("jobs", b.timeouts.count))
	b.timeouts.count = 0
}
