package jobs

import (
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"
)

// AlertJobHung is the alert that is raised when a stale attempt blocks other jobs and no supervisor
// will restart the worker.
const AlertJobHung = "job_hung"

const (
	// hungAlertEvery is how often the job_hung alert is repeated while a stale attempt is blocking
	// other jobs.
	hungAlertEvery = 5 * time.Minute
	// blockedPositionTimeout is how long a job keeps its position in its key's order while this
	// sidecar is locked out of the key, for example by a revoked lease. The time counts from the
	// job's first delivery. After that, later jobs on other replicas can overtake the job.
	blockedPositionTimeout = 15 * time.Second
)

// These errors are added to the reason for a job's wait when this sidecar is locked out of the
// job's key, for example by a stale attempt.
var (
	// ErrNeedsOtherReplica means that the job should be requeued immediately, so that another
	// replica can run it.
	ErrNeedsOtherReplica = errors.New("another replica should run this job")
	// ErrKeyStalled means that this worker can't run jobs for the key and no other replica is known
	// to be running them. The worker can still run jobs for other keys.
	ErrKeyStalled = errors.New("no replica is running jobs for this key")
)

// lockedOutTooLong reports whether other replicas should stop waiting for j. They should if a stale
// attempt or a revoked lease keeps this sidecar from running j, and j has waited for
// blockedPositionTimeout.
func (j *job) lockedOutTooLong() bool {
	blocked := j.waitReason == whyStaleAttempt || j.t.now() < j.pausedUntil
	return blocked && j.state < ready && time.Since(j.Since) >= blockedPositionTimeout
}

// errWaits returns the lease_conflict error that explains why j is waiting. If a stale attempt
// blocks j and no restart is going to end that, the error may also wrap [ErrNeedsOtherReplica] or
// [ErrKeyStalled], which tell the caller whether a requeue would help.
func (j *job) errWaits(why waitReason, err error) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	served := func(l *job) bool { return l.state == stale && t.now() < l.history.servedUntil }
	switch left := j.blockingLeftover(); {
	case why != whyStaleAttempt:
	case left != nil && t.now() < left.history.servedUntil:
		err = errors.Join(err, ErrNeedsOtherReplica)
	case left != nil:
		err = errors.Join(err, ErrKeyStalled)
	case t.supervised:
	case slices.ContainsFunc(j.key.active, served):
		err = errors.Join(err, ErrNeedsOtherReplica)
	case !t.staleBlocksAllKeys() || !t.opts.Policy().UsesJobAtWorker():
		err = errors.Join(err, ErrKeyStalled)
	}
	return errWaits(why, err)
}

// alertHung raises the job_hung alert for the stale attempt j, which is blocking another job. It
// does nothing if the worker has a supervisor or the alert isn't due yet. t.mu must be held.
func (j *job) alertHung() {
	t, now := j.t, j.t.now()
	if t.supervised || now < max(j.since+ackGrace, j.nextAlert) {
		return
	}
	j.nextAlert = now + hungAlertEvery
	t.opts.OnAlert(AlertJobHung)
	t.opts.Logger.Error("a job that lost its lease is blocking later jobs; restart the worker, "+
		"and run it under `fencerider exec` or `fencerider follow` to have it restarted automatically",
		append(j.logFields("the stale attempt may still be running, and the worker has no supervisor to restart it"),
			zap.String("alert", AlertJobHung))...)
}
