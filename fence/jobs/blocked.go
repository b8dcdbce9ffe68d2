package jobs

import (
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"
)

// AlertJobHung is the kind of alert for a lost job that blocks other jobs in a worker that nobody restarts.
const AlertJobHung = "job_hung"

const (
	// hungAlertEvery is how often the alert is repeated while a lost job blocks other jobs.
	hungAlertEvery = 5 * time.Minute
	// blockedPositionTimeout is how long after its first delivery a job keeps its place in a sidecar that may not run its target.
	// Other replicas then overtake the job.
	blockedPositionTimeout = 15 * time.Second
)

// These errors come with the cause of a job's wait, if this sidecar may not run the job's target.
var (
	// ErrNeedsOtherReplica says that the job should be requeued at once, for another replica.
	ErrNeedsOtherReplica = errors.New("another replica should run this job")
	// ErrKeyStalled says that no replica is known to run the target, and that the worker may run other targets.
	ErrKeyStalled = errors.New("no replica runs this target")
)

// lockedOutTooLong reports whether other replicas should stop waiting for a job that this sidecar may not run.
func (j *job) lockedOutTooLong() bool {
	blocked := j.waitReason == whyStaleAttempt || j.t.now() < j.pausedUntil
	return blocked && j.state < ready && time.Since(j.Since) >= blockedPositionTimeout
}

// errWaits is the package's errWaits, with advice about a job that waits for a lost job of its own target.
func (j *job) errWaits(why waitReason, err error) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	served := func(l *job) bool { return l.state == stale && t.now() < l.history.servedUntil }
	switch {
	case why != whyStaleAttempt || t.supervised:
	case slices.ContainsFunc(j.key.active, served):
		err = errors.Join(err, ErrNeedsOtherReplica)
	case !t.staleBlocksAllKeys() || !t.opts.Policy().UsesJobAtWorker():
		err = errors.Join(err, ErrKeyStalled)
	}
	return errWaits(why, err)
}

// alertHung raises the alert for a lost job that blocks another job, if the alert is due. t.mu must be held.
func (j *job) alertHung() {
	t, now := j.t, j.t.now()
	if t.supervised || now < max(j.since+ackGrace, j.nextAlert) {
		return
	}
	j.nextAlert = now + hungAlertEvery
	t.opts.OnAlert(AlertJobHung)
	t.opts.Logger.Error("a lost job blocks later jobs; restart the worker, and run it under `fencerider exec` or `fencerider follow`",
		append(j.logFields("the job may still run, and no supervisor restarts its worker"), zap.String("alert", AlertJobHung))...)
}
