package alerts

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// FailingRequeues is the number of requeues in a row at which a job raises [KindFailing].
const FailingRequeues = 10

const (
	// failingRetention is how long after its last requeue a job counts as failing, unless this sidecar has the job. Another
	// sidecar may have finished it.
	failingRetention = 30 * time.Second
	// streakRetention is how long the count of a job is kept for its next requeue. maxStreaks bounds the jobs with a count.
	streakRetention = 24 * time.Hour
	maxStreaks      = 10_000
	// failingAlertDelay delays the first alert, so that jobs that fail together share its line.
	failingAlertDelay = time.Second
	// MinAlertInterval is the shortest time between two alerts.
	MinAlertInterval = time.Minute
	// RemindEvery repeats the alert while the same jobs fail, and is below the 15 minutes of the shipped Prometheus rule.
	RemindEvery = 10 * time.Minute
)

// JobKey identifies a message across its deliveries.
type JobKey struct {
	Lock   leaseclient.Identity
	Digest string
}

// FailingJob is a job that its worker has requeued several times in a row.
type FailingJob struct {
	Label
	// Key is the job's message. Its lock is zero for a job without a lease.
	Key      JobKey `json:"-"`
	TargetID string `json:"target_id,omitempty"`
	// Requeues counts the requeues in a row that this sidecar has seen. At is the time of the latest one.
	Requeues int       `json:"requeues"`
	At       time.Time `json:"at"`
	// FirstDelivered is when the job was first delivered, if the note of its last requeue says so.
	FirstDelivered time.Time `json:"-"`
	// Error is the latest error or refusal of the job; empty if none is known.
	Error string `json:"error,omitempty"`
	// MaxRequeues is that of the job's rule. Countable is set if that field would count the latest requeue.
	MaxRequeues int  `json:"max_requeues,omitempty"`
	Countable   bool `json:"countable,omitempty"`
	// Cancellable is set if an operator can cancel the job by the digest of its key.
	Cancellable bool `json:"-"`
	// VHost is the virtual host of the job's queue. It is empty for a job without a lease.
	VHost string `json:"-"`
}

// failing has the jobs whose latest runs were requeued.
type failing struct {
	streaks map[JobKey]*FailingJob
	// unreported is the first job that has reached [FailingRequeues] since the last alert.
	unreported *FailingJob
	// timer runs until a pause has passed without an alert or a failing job.
	timer          *time.Timer
	alerted, swept time.Time
}

// RecordRequeue counts a requeue by the worker. latest.Requeues is the least count that the job has with this requeue. isFirst is set
// for a job that has not run before, although an equal one may have.
func (b *Board) RecordRequeue(latest FailingJob, isFirst bool) {
	f := &b.failing
	latest.At = time.Now().UTC()
	latest.TargetID = latest.Key.Lock.TargetID
	earlier := f.streaks[latest.Key]
	switch {
	case earlier == nil && !f.makeRoom():
		return
	case earlier != nil && latest.FirstDelivered.After(earlier.At):
		// The counted job has ended at another sidecar, and was sent again.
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

// makeRoom reports whether a further job can get a count. A full table forgets the jobs that have not failed lately, at most
// once a second.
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

// RecordJobEnd forgets the requeues of a job that has left its queue.
func (b *Board) RecordJobEnd(key JobKey) { delete(b.failing.streaks, key) }

// FailingJobs returns the jobs that still fail and have at least so many requeues in a row, the highest count first.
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

// alertFailing raises one alert for all failing jobs, if a further job fails or a reminder is due.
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

// closeFailing stops the timer, and raises the alert that it would have raised next for a further job.
func (b *Board) closeFailing() {
	f := &b.failing
	if f.timer != nil {
		f.timer.Stop()
	}
	if f.unreported != nil {
		b.logFailing(*f.unreported, max(1, len(b.FailingJobs(FailingRequeues))))
	}
}

// logFailing raises the alert. It names one job, and counts all.
func (b *Board) logFailing(j FailingJob, jobs int) {
	b.failing.unreported = nil
	b.failing.alerted = time.Now()
	b.opts.OnAlert(KindFailing)
	b.opts.Logger.Error("a job keeps failing: its worker requeues it in every run",
		zap.String("do", "remove the cause, or reject the job: docs/when-a-job-fails.md"),
		zap.String("alert", KindFailing),
		FieldIfSet("target_id", j.TargetID),
		zap.String("queue", j.Queue),
		FieldIfSet("kind", j.Kind),
		FieldIfSet("message_id", j.MessageID),
		zap.Int("requeues", j.Requeues),
		FieldIfSet("why", j.Error),
		zap.Int("jobs", jobs))
}
