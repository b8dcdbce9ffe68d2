package jobs

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// If a queue's rule sets max_requeues, the sidecar rejects a job that its worker keeps requeuing:
//
//   - Only requeues that are classified as [countedForLimit] count; see requeues.go.
//   - The count is carried in the requeue marker that each requeue leaves in the store. It resets
//     if the marker is lost, if the job's sidecar is killed or has a rule without max_requeues, or
//     if the job stays in its queue for 15 minutes.
//   - The marker is held back until the requeue has been classified, and the job's lease is held
//     until the marker is stored. No sidecar can therefore start the job without its count, but
//     each requeue blocks the key for about a quarter of a second.
//   - The next sidecar to receive the job rejects it if the count exceeds the limit in its own
//     rule. Rejecting the job in place of the requeue isn't possible, because that couldn't wait
//     for the classification. With a single active consumer, the key's other jobs stay in order.
//
// There is no backoff between attempts, because paused jobs would fill the prefetch and look-ahead
// slots and block other keys. The sidecar doesn't try to detect outages of the worker's own
// dependencies, because they look the same as a batch of bad jobs. Timeouts and worker crashes
// don't count, because a slow job or a worker without a SIGTERM handler would be mistaken for a
// failing job.

// AlertJobGivenUp is the alert that is raised when the sidecar rejects a job for exceeding
// max_requeues.
const AlertJobGivenUp = "job_given_up"

// GivenUp is the value of [Record.Cause] for a job that was rejected for exceeding max_requeues.
const GivenUp = "given_up"

// ErrMaxRequeues is returned by [Job.Await] if the job has exceeded max_requeues. The caller must
// reject the message; see [Job.RejectForMaxRequeues].
var ErrMaxRequeues = errors.New("the job was requeued more often than max_requeues allows")

// delayedMarker holds back a job's requeue marker, which carries its requeue count, until the table
// knows whether the latest requeue counts toward max_requeues. In the meantime, no reports for the
// job's key are sent to the store.
type delayedMarker struct {
	key *keyState
	// marker is the requeue marker to send. It is zero until the job is requeued, and remains zero
	// if the job leaves no marker.
	marker leaseclient.ReturnedJob
	// leaseLost is closed when the requeued attempt loses its lease.
	leaseLost <-chan struct{}
}

// newDelayedMarker starts holding back j's requeue marker. It returns nil if j's rule doesn't set
// max_requeues. t.mu must be held.
func (j *job) newDelayedMarker() *delayedMarker {
	if j.Decision.MaxRequeues == 0 || j.Fingerprint == "" {
		return nil
	}
	j.key.reporter.delayedMarkers++
	return &delayedMarker{key: j.key, leaseLost: j.handle.Lost()}
}

// leaseEnded reports whether the job lost its lease while its requeue marker was being held back.
// It returns false if delayed is nil.
func (delayed *delayedMarker) leaseEnded() bool {
	if delayed == nil {
		return false
	}
	select {
	case <-delayed.leaseLost:
		return true
	default:
		return false
	}
}

// leaveMarker adds j's requeue count to marker, and queues the marker for the store. If the requeue
// hasn't been classified yet, the marker is held back instead. t.mu must be held.
func (j *job) leaveMarker(marker leaseclient.ReturnedJob) {
	marker.Requeues = j.requeues()
	if pending := j.pendingRequeue; pending != nil && pending.delayed != nil {
		pending.delayed.marker = marker
		return
	}
	j.key.queueMarker(marker)
}

// sendMarker queues the held-back marker of a pending requeue for the store, after incrementing its
// count if the requeue counts toward max_requeues. It does nothing if no marker is being held back.
// t.mu must be held.
func (t *Table) sendMarker(pending *pendingRequeue, counted requeueCounting) {
	delayed := pending.delayed
	if delayed == nil {
		return
	}
	pending.delayed = nil
	if counted == countedForLimit {
		delayed.marker.Requeues.Count++
		delayed.marker.Requeues.Error = cmp.Or(pending.job.Error, delayed.marker.Requeues.Error)
	}
	if delayed.marker.Digest != "" {
		delayed.key.queueMarker(delayed.marker)
	}
	delayed.key.reporter.delayedMarkers--
	t.report(delayed.key)
}

// requeues returns the requeue count from j's earlier deliveries. It ignores a requeue marker whose
// fingerprint differs, because that marker was left by a different message with the same digest.
func (j *job) requeues() leaseclient.Requeues {
	if j.Fingerprint == "" || j.marker.Requeues.Fingerprint != j.Fingerprint {
		return leaseclient.Requeues{Fingerprint: j.Fingerprint}
	}
	return j.marker.Requeues
}

// exceedsRequeues reports whether j has been requeued more often than max_requeues allows, and must
// therefore be rejected. t.mu must be held.
func (j *job) exceedsRequeues() bool {
	return j.Decision.MaxRequeues > 0 && j.requeues().Count > j.Decision.MaxRequeues
}

// checkMaxRequeues returns an error that wraps [ErrMaxRequeues] if j is waiting and has exceeded
// max_requeues.
func (j *job) checkMaxRequeues() error {
	if j.Decision.MaxRequeues == 0 {
		return nil
	}
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	if j.state != waiting || !j.exceedsRequeues() {
		return nil
	}
	return &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Op: "deliver", Err: ErrMaxRequeues}
}

// announceDelayedMarker calls j.OnWait if j's key is blocked while the table decides whether a
// requeue counts toward max_requeues; see [delayedMarker]. The caller of Await can then let jobs
// for other keys go first.
func (j *job) announceDelayedMarker() {
	if j.Decision.MaxRequeues == 0 {
		return
	}
	j.t.mu.Lock()
	hasDelayedMarker := j.key.reporter.delayedMarkers > 0
	j.t.mu.Unlock()
	if hasDelayedMarker {
		j.OnWait(errWaits(whyRetryBackoff, nil))
	}
}

// RejectForMaxRequeues implements [Job].
func (j *job) RejectForMaxRequeues() {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	earlier := j.requeues()
	t.opts.OnAlert(AlertJobGivenUp)
	t.opts.Logger.Error("job exceeded max_requeues; its message is dead-lettered, or discarded if the queue has no dead-letter exchange",
		zap.String("do", "fix the cause of the failures, then resend the job; see docs/dead-letter-queues.md"),
		zap.String("alert", AlertJobGivenUp),
		zap.String("target_id", j.key.id.TargetID),
		zap.String("queue", j.Queue),
		KindField(j.Kind),
		alerts.FieldIfSet("message_id", j.MessageID),
		zap.Int("runs", earlier.Count),
		alerts.FieldIfSet("why", earlier.Error))
	t.alerts.RecordMaxRequeues(alerts.MaxRequeuesJob{
		Label:    j.label(),
		TargetID: j.key.id.TargetID,
		Runs:     earlier.Count,
		Error:    earlier.Error,
	})
	t.opts.OnRecord(Record{
		Label:       j.label(),
		Lock:        j.key.id,
		VHost:       j.VHost,
		Digest:      j.Digest,
		Cancellable: j.isCancellable(),
		Outcome:     Rejected,
		Cause:       GivenUp,
		Error:       earlier.Error,
		At:          time.Now(),
		Refusal:     fmt.Sprintf("the worker requeued the job %d times, and max_requeues is %d", earlier.Count, j.Decision.MaxRequeues),
	})
	t.jobEnded(j.messageKey())
	j.reopenCancelRequest()
	j.release(over)
}

// MaxRequeuesJobs returns the most recent jobs that were rejected for exceeding max_requeues in the
// last day, and the total number of such jobs.
func (t *Table) MaxRequeuesJobs() (latest []alerts.MaxRequeuesJob, total int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.MaxRequeuesJobs()
}
