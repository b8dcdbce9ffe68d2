package alerts

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// FailingRequeues is the number of consecutive requeues of one job that raises the [KindFailing]
// alert.
const FailingRequeues = 10

const (
	// failingRetention is how long a job still counts as failing after its last requeue, if it
	// hasn't been redelivered to this sidecar. After that, another sidecar may well have finished
	// the job.
	failingRetention = 30 * time.Second
	// streakRetention is how long a job's count of consecutive requeues remains valid after its
	// last requeue. maxStreaks limits how many jobs are counted.
	streakRetention = 24 * time.Hour
	maxStreaks      = 10_000
	// failingAlertDelay delays the first alert, so that jobs that start failing together share one
	// log line.
	failingAlertDelay = time.Second
	// MinAlertInterval is the minimum time between two alerts about failing jobs.
	MinAlertInterval = time.Minute
	// RemindEvery is how often the alert is repeated while the same jobs keep failing. It must be
	// shorter than the 15-minute window of the bundled Prometheus alerting rule.
	RemindEvery = 10 * time.Minute
)

// JobKey identifies a job's message across redeliveries.
type JobKey struct {
	Lock   leaseclient.Identity
	Digest string
}

// FailingJob is a job that its worker has requeued several times in a row.
type FailingJob struct {
	Label
	// Key identifies the job's message. Key.Lock is zero for a job that runs without a lease.
	Key      JobKey `json:"-"`
	TargetID string `json:"target_id,omitempty"`
	// Requeues is the number of consecutive requeues that this sidecar has seen, and At is the time
	// of the most recent requeue.
	Requeues int       `json:"requeues"`
	At       time.Time `json:"at"`
	// FirstDelivered is when the job was first delivered, according to the marker that its last
	// requeue left in the lease store. It is zero if unknown.
	FirstDelivered time.Time `json:"-"`
	// Error is the job's most recent error or refused write, or empty if none is known.
	Error string `json:"error,omitempty"`
	// MaxRequeues is the max_requeues limit in the job's policy rule. Countable is set if the most
	// recent requeue is of a kind that counts toward such a limit.
	MaxRequeues int  `json:"max_requeues,omitempty"`
	Countable   bool `json:"countable,omitempty"`
	// Cancellable is set if an operator can cancel the job by its message digest, Key.Digest.
	Cancellable bool `json:"-"`
	// VHost is the virtual host of the job's queue. It is empty for a job without a lease.
	VHost string `json:"-"`
}

// failing tracks the jobs whose most recent attempts ended in a requeue.
type failing struct {
	streaks map[JobKey]*FailingJob
	// unreported is the first job to reach [FailingRequeues] since the last alert, or nil.
	unreported *FailingJob
	// timer schedules the next alert. It is reset to nil once it fires and finds no failing jobs.
	timer          *time.Timer
	alerted, swept time.Time
}

// RecordRequeue records that the worker requeued a job, and schedules an alert if the job keeps
// failing. If the board has no recent count of the job's requeues, it starts from latest.Requeues.
// isFirst is set for the job's first attempt. An existing count is then discarded, because it
// belongs to an earlier message with the same content.
func (b *Board) RecordRequeue(latest FailingJob, isFirst bool) {
	f := &b.failing
	latest.At = time.Now().UTC()
	latest.TargetID = latest.Key.Lock.TargetID
	earlier := f.streaks[latest.Key]
	switch {
	case earlier == nil && !f.makeRoom():
		return
	case earlier != nil && latest.FirstDelivered.After(earlier.At):
		// The existing count belongs to a job that finished at another sidecar. This is a new
		// message with the same content, so start counting again.
	case earlier != nil && !isFirst && time.Since(earlier.At) < streakRetention:
		latest.Requeues = earlier.Requeues + 1
		latest.Error = cmp.Or(latest.Error, earlier.Error)
	}
	f.streaks[latest.Key] = &latest
	if latest.Requeues == FailingRequeues && f.unreported == nil {
		f.unreported = &latest
	}
	if latest.Requeues >= FailingRequeues && f.timer == nil {
		f.timer = time.AfterFunc(failingAlertDelay, b.alertFailing)
	}
}

// makeRoom reports whether there is space to count the requeues of another job. If the map is full,
// it first evicts the jobs that haven't failed recently, at most once a second.
func (f *failing) makeRoom() bool {
	if f.streaks == nil {
		f.streaks = map[JobKey]*FailingJob{}
	}
	if len(f.streaks) >= maxStreaks && time.Since(f.swept) >= time.Second {
		f.swept = time.Now()
		maps.DeleteFunc(f.streaks, func(_ JobKey, j *FailingJob) bool { return time.Since(j.At) >= failingRetention })
	}
	return len(f.streaks) < maxStreaks
}

// RecordJobEnd discards the requeue count of a job that has left its queue.
func (b *Board) RecordJobEnd(key JobKey) { delete(b.failing.streaks, key) }

// FailingJobs returns the jobs that are still failing and whose count of consecutive requeues has
// reached the given minimum, highest count first.
func (b *Board) FailingJobs(least int) (all []FailingJob) {
	for _, j := range b.failing.streaks {
		if j.Requeues >= least && (time.Since(j.At) < failingRetention || b.opts.HasJob(j.Key)) {
			all = append(all, *j)
		}
	}
	slices.SortFunc(all, func(a, b FailingJob) int {
		return cmp.Or(cmp.Compare(b.Requeues, a.Requeues), cmp.Compare(a.Key.Digest, b.Key.Digest))
	})
	return all
}

// alertFailing raises a single alert covering all failing jobs, if a new job has started failing or
// a reminder is due. It runs on the timer.
func (b *Board) alertFailing() {
	b.opts.Lock.Lock()
	defer b.opts.Lock.Unlock()
	if b.closed {
		return
	}
	f := &b.failing
	all := b.FailingJobs(FailingRequeues)
	switch {
	case f.unreported != nil:
		b.logFailing(*f.unreported, max(1, len(all)))
	case len(all) == 0:
		f.timer = nil
		return
	case time.Since(f.alerted) >= RemindEvery:
		b.logFailing(all[0], len(all))
	}
	f.timer.Reset(MinAlertInterval)
}

// closeFailing stops the alert timer. If a failing job hasn't been reported yet, it raises that
// alert immediately.
func (b *Board) closeFailing() {
	f := &b.failing
	if f.timer != nil {
		f.timer.Stop()
	}
	if f.unreported != nil {
		b.logFailing(*f.unreported, max(1, len(b.FailingJobs(FailingRequeues))))
	}
}

// logFailing raises the [KindFailing] alert, logging the details of j and the total number of
// failing jobs.
func (b *Board) logFailing(j FailingJob, jobs int) {
	b.failing.unreported = nil
	b.failing.alerted = time.Now()
	b.opts.OnAlert(KindFailing)
	b.opts.Logger.Error("a job keeps failing: the worker requeues it on every attempt",
		zap.String("do", "fix the error, or reject the job instead of requeuing it; see docs/runbook.md"),
		zap.String("alert", KindFailing),
		FieldIfSet("target_id", j.TargetID),
		zap.String("queue", j.Queue),
		FieldIfSet("kind", j.Kind),
		FieldIfSet("message_id", j.MessageID),
		zap.Int("requeues", j.Requeues),
		FieldIfSet("why", j.Error),
		zap.Int("jobs", jobs))
}
