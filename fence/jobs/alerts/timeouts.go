package alerts

import (
	"time"

	"go.uber.org/zap"
)

// TimedOutJob is a job that has timed out although an earlier attempt had also taken too long.
type TimedOutJob struct {
	Label
	TargetID string
	// Limit describes the timeout that the attempt has exceeded.
	Limit string
}

// timeouts collects repeated timeouts until the next alert. All jobs that a worker has prefetched
// behind a hanging job time out together, so they share one log line.
type timeouts struct {
	// first is the earliest of count unreported jobs. A hanging job times out before those behind it.
	first TimedOutJob
	count int
	// timer is set until a whole [MinAlertInterval] has passed without a further timeout.
	timer *time.Timer
}

// RecordRepeatedTimeout raises [KindFailing] for a job's second or later timeout, at most once in
// [MinAlertInterval] for all jobs.
func (b *Board) RecordRepeatedTimeout(j TimedOutJob) {
	t := &b.timeouts
	if t.count++; t.count == 1 {
		t.first = j
	}
	if t.timer == nil {
		t.timer = time.AfterFunc(failingAlertDelay, b.alertTimeouts)
	}
}

// alertTimeouts is called by the timer.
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

// closeTimeouts stops the timer, and raises the alert that was still pending.
func (b *Board) closeTimeouts() {
	if b.timeouts.timer != nil {
		b.timeouts.timer.Stop()
	}
	if b.timeouts.count > 0 {
		b.logTimeouts()
	}
}

// logTimeouts raises the alert. It names the first unreported job, and counts all of them.
func (b *Board) logTimeouts() {
	j := b.timeouts.first
	b.opts.OnAlert(KindFailing)
	b.opts.Logger.Error("a job keeps timing out: it hangs, or it waits behind a hanging job in the worker's prefetch buffer",
		zap.String("do", "run `fencerider why KEY`, then fix or cancel the hanging job: docs/when-a-job-fails.md#a-job-that-keeps-timing-out"),
		zap.String("alert", KindFailing),
		zap.String("target_id", j.TargetID),
		zap.String("queue", j.Queue),
		FieldIfSet("kind", j.Kind),
		FieldIfSet("message_id", j.MessageID),
		zap.String("why", j.Limit),
		zap.Int("jobs", b.timeouts.count))
	b.timeouts.count = 0
}
