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

// Under a rule with max_requeues, the sidecar rejects a job that its worker keeps requeuing:
//
//   - Only a requeue that is [countedForLimit] counts; see requeues.go.
//   - The count travels in the note that each requeue leaves in the store. A lost note starts the count again, as does a
//     sidecar that is killed with the job or whose rule lacks the field, and a job that stays in its queue for 15 minutes.
//   - The note waits while the requeue is pending, and the job's lease waits for the note.
//     So no receiver starts the job without its count, and each requeue blocks its target for a quarter of a second.
//   - The next receiver rejects the job if the count exceeds the limit of its own rule. A rejection in place of the requeue
//     could not wait for that decision. With a single active consumer, the target's other jobs keep their order.
//
// No pause lies between the runs: paused jobs would fill the prefetch and the look-ahead, and stop other keys. Nothing guesses at
// an outage of the worker's own servers, since a batch of bad jobs looks the same. Runs that exceed their time, and deaths of the
// worker, do not count: a slow job and a worker without a handler for SIGTERM look the same.

// AlertJobGivenUp is the kind of alert for a job that the sidecar has rejected under max_requeues.
const AlertJobGivenUp = "job_given_up"

// GivenUp is the cause in the [Record] of such a job.
const GivenUp = "given_up"

// ErrMaxRequeues ends the wait of a job that the caller must reject; see [Job.GiveUp].
var ErrMaxRequeues = errors.New("the job was requeued too often")

// delayedMarker delays the note with a job's count of requeues until the table knows whether the latest one counts. No report of
// its target reaches the store meanwhile.
type delayedMarker struct {
	key *keyState
	// marker is zero until the job is requeued, and if the job leaves no note.
	marker leaseclient.ReturnedJob
	// leaseLost is closed when the run's lease ends.
	leaseLost <-chan struct{}
}

// newDelayedMarker returns nil unless the job's rule counts requeues. t.mu must be held.
func (j *job) newDelayedMarker() *delayedMarker {
	if j.Decision.MaxRequeues == 0 || j.Fingerprint == "" {
		return nil
	}
	j.key.reporter.delayedMarkers++
	return &delayedMarker{key: j.key, leaseLost: j.handle.Lost()}
}

// leaseEnded reports whether the lease has ended while the note waited. delayed may be nil.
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

// leaveMarker queues the note of a requeued job for the store, with the job's count. t.mu must be held.
func (j *job) leaveMarker(marker leaseclient.ReturnedJob) {
	marker.Requeues = j.requeues()
	if pending := j.pendingRequeue; pending != nil && pending.delayed != nil {
		pending.delayed.marker = marker
		return
	}
	j.key.queueMarker(marker)
}

// sendMarker lets the note of a requeue go to the store, if it is still delayed. t.mu must be held.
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

// requeues returns the count of the job's earlier deliveries. The note of a message that only has the same digest does not apply.
func (j *job) requeues() leaseclient.Requeues {
	if j.Fingerprint == "" || j.marker.Requeues.Fingerprint != j.Fingerprint {
		return leaseclient.Requeues{Fingerprint: j.Fingerprint}
	}
	return j.marker.Requeues
}

// exceedsRequeues reports whether the job must be rejected. t.mu must be held.
func (j *job) exceedsRequeues() bool {
	return j.Decision.MaxRequeues > 0 && j.requeues().Count > j.Decision.MaxRequeues
}

// checkMaxRequeues returns an error if the job must be rejected.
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

// announceDelayedMarker tells the caller of Await that the job's target has a pending requeue,
// so that other targets go first.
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
	t.opts.Logger.Error("a job is given up: it is a dead letter, or gone if its queue has no dead-letter exchange",
		zap.String("do", "remove the cause, and send the job again: docs/dead-letters.md"),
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
		Refusal:     fmt.Sprintf("its worker has requeued it in %d runs, and max_requeues is %d", earlier.Count, j.Decision.MaxRequeues),
	})
	t.jobEnded(j.messageKey())
	j.reopenCancelRequest()
	j.release(over)
}

// MaxRequeuesJobs returns the latest jobs that were given up in the last day, and the number of all.
func (t *Table) MaxRequeuesJobs() (latest []alerts.MaxRequeuesJob, total int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.MaxRequeuesJobs()
}
