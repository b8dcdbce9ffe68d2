package jobs

import (
	"cmp"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A lost job blocks the jobs whose leases it could use. These rules keep the worker busy:
//
//   - While nobody else has had the target, the worker may run the lost job again. Both runs can then write under the new
//     lease. Each grant names the previous lease, so the sidecar can verify that this was its own. Later jobs wait, unless
//     nobody can restart the worker, and the worker has cancelled its consumer and closed the channel itself.
//   - If the worker has promised to stop the lost job, the second run waits, too; see stopdeadline.go.
//   - If a lost job blocks another job, and a supervisor can restart the worker, no further job is handed out. The restart
//     is due when the last job in hand has ended. The worker first has 10 s to acknowledge the lost job.
//   - If lease: in_hand is only the policy's last alternative, a worker that nobody can restart gets jobs of other targets
//     until one of its writes names no target.
//   - If the worker names the lease in its writes, no job waits for a lost one; see leaseid.go.

const (
	// maxStaleAttempts is the number of lost jobs at which a worker gets no further job.
	maxStaleAttempts = 10_000
	// ackGrace is how long a worker has to acknowledge a lost job on its open channel, before it is restarted.
	ackGrace = 10 * time.Second
	// maxOverdue is how long later jobs wait for a lost job whose channel stays open.
	maxOverdue = 24 * time.Hour
	// takeoverQueryInterval is the shortest time between two queries whether another sidecar has held the target of a lost job.
	takeoverQueryInterval = time.Second
)

// localRetryState is the progress of the worker's second run of a lost job.
type localRetryState uint8

const (
	notRetried localRetryState = iota
	retrying
	retried
)

// ackState says whether the worker's acknowledgement of a lost job can still come.
type ackState uint8

const (
	ackExpected  ackState = iota
	ackOverdue            // the channel is open, but the job's time limit has passed since the loss
	ackAbandoned          // the channel has closed
)

// staleState is the state of a lost job.
type staleState struct {
	// until is the boot time at which the wait for the job ends.
	until time.Duration
	ack   ackState
	// timedOut is set if the table has ceased to wait for the job, without a sign of its end. ack keeps its value.
	timedOut bool
	// closedGracefully is set if the worker itself has cancelled the consumer and closed the channel.
	closedGracefully bool
	history          leaseHistory
	localRetry       localRetryState
	// blocksOthers is set once another job has had to wait for this lost job.
	blocksOthers bool
	// nextAlert is the earliest boot time of the next alert.
	nextAlert time.Duration
	// restartAt is the boot time at which the worker is restarted if this run goes on, or zero; see restart.go.
	restartAt time.Duration
}

// checkLeaseLoss moves a job in hand to the state lost if its lease has ended.
func (j *job) checkLeaseLoss() {
	if j.state != atWorker || j.finishing || !j.leaseEnded() {
		return
	}
	j.reportLoss()
	j.restartDeadlinesIfFirstStale()
	j.markStale(cmp.Or(j.limit.DescribeOverrun(), "its lease has ended"))
}

// restartDeadlinesIfFirstStale restarts the time limits of the later jobs, unless the worker has a lost job already.
func (j *job) restartDeadlinesIfFirstStale() {
	if !slices.ContainsFunc(j.t.byState[stale], func(l *job) bool { return l.ack != ackAbandoned }) {
		j.restartLaterDeadlines(j.limit.Timeout())
	}
}

// markStale moves a job to the state lost, and starts the wait for its end.
func (j *job) markStale(why string) {
	if !j.attempt.ackedOrRejected() {
		j.recordAttempt(j.retryCause())
	}
	j.until = j.t.now() + j.limit.Timeout()
	j.stopDeadline.start(j.t.now())
	j.release(stale)
	j.t.staleLeases.add(j.ref, j.t.now(), j.exclusiveLease)
	j.t.opts.Logger.Warn("a job is lost and may still run", j.logFields(why)...)
}

// endStaleAttempt removes the record of a lost job that the worker has not acknowledged.
func (t *Table) endStaleAttempt(j *job, why string) {
	t.move(j, over)
	t.opts.Logger.Info("a lost job is over", j.logFields(why)...)
}

func (j *job) logFields(why string) []zap.Field {
	return []zap.Field{
		zap.String("target_id", j.key.id.TargetID), zap.String("queue", j.Queue), zap.String("lease_id", j.ref.LeaseID),
		KindField(j.Kind), alerts.FieldIfSet("message_id", j.MessageID), zap.String("why", why),
	}
}

// mayRetryLocally reports whether the same worker may run this lost job again.
// That begins when the job's channel has closed, or when the worker has not acknowledged the lost job within its time limit.
// The two runs share a lease.
func (j *job) mayRetryLocally() bool {
	return j.ack != ackExpected && !j.history.takenOver && j.localRetry != retried
}

// isLocalRetryOf reports whether j is the redelivery of the lost job l, and the worker may run it. l has
// no digest if it comes from a stream, or from the state file of a release up to v0.16.0. The
// next job of its target then counts as its redelivery.
func (j *job) isLocalRetryOf(l *job) bool {
	sameMessage := l.Digest == "" || l.Digest == j.Digest
	return l.state == stale && l.key == j.key && l.mayRetryLocally() && sameMessage
}

// sharedLeaseWith reports whether two lost jobs ran under the same lease, and so at the same time.
func (j *job) sharedLeaseWith(o *job) bool {
	return j.state == stale && o.state == stale && j.ref.LeaseID == o.ref.LeaseID
}

// beginLocalRetry is called when j is handed out. If j is the redelivery of a lost job, the target's lost jobs are marked as
// running again. t.mu must be held.
func (k *keyState) beginLocalRetry(j *job) {
	if !slices.ContainsFunc(k.active, j.isLocalRetryOf) || j.Decision.StaleAttempt == policy.SendsLeaseID {
		return
	}
	for _, l := range k.active {
		if l.state == stale && l.mayRetryLocally() {
			l.localRetry = retrying
		}
	}
}

// endLocalRetry is called when the worker acknowledges or rejects a message. If it is the redelivery of a lost job, that job is
// marked as repeated. t.mu must be held.
func (k *keyState) endLocalRetry(digest string) {
	for _, l := range k.active {
		if l.localRetry == retrying && (l.Digest == "" || l.Digest == digest) {
			l.localRetry = retried
			l.t.file.changed(l)
		}
	}
}

// isPresumedStopped reports whether later jobs need not wait for this lost job. That holds if the worker has cancelled its consumer
// and closed the channel itself, has run the job again, and has no supervisor that could restart it.
// The old run can then also write under the leases of the jobs that follow.
func (j *job) isPresumedStopped() bool {
	return j.localRetry == retried && j.closedGracefully && !j.t.supervised && !j.history.takenOver
}

// mayUseLaterLeases reports whether the writes of a lost job may use the worker's later leases.
func (j *job) mayUseLaterLeases() bool {
	runsAgain := func(o *job) bool { return o.localRetry == retrying && o.sharedLeaseWith(j) }
	return j.isPresumedStopped() || !j.history.takenOver && slices.ContainsFunc(j.key.active, runsAgain)
}

// RecordGracefulClose implements [Job].
func (j *job) RecordGracefulClose() {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.closedGracefully = true
}

// leaseUsableBy reports whether a write of the lost job l could use the lease of j.
func (j *job) leaseUsableBy(l *job) bool {
	if j.sendsLeaseID() {
		return false
	}
	return l.key == j.key || j.t.opts.Policy().UsesJobAtWorker() && j.MayUse(l.key.id)
}

// staleBlocksAllKeys reports whether a lost job also blocks jobs of other targets whose leases it could use. If not, those jobs
// run, and a write that names no target is refused as ambiguous.
func (t *Table) staleBlocksAllKeys() bool {
	return t.supervised || t.sawKeylessWrite || t.opts.Policy().NeedsSingleKeyAtWorker()
}

// possibleBlockers returns the stale attempts that can block j. Usually only those of its own key
// can, which spares each waiting job a scan of thousands of others after a restart.
func (j *job) possibleBlockers() []*job {
	t := j.t
	if len(t.byState[stale]) > 0 && !j.sendsLeaseID() && t.opts.Policy().UsesJobAtWorker() && t.staleBlocksAllKeys() {
		return t.byState[stale]
	}
	return j.key.stale
}

// updateBlockedByStale reports whether a lost job prevents handing out j. It first moves the target's jobs whose leases have ended
// to the state lost, and sets blocksOthers on each lost job that blocks j.
func (j *job) updateBlockedByStale() bool {
	t := j.t
	for _, o := range j.key.active {
		o.checkLeaseLoss()
	}
	earlier := slices.IndexFunc(j.key.active, j.isLocalRetryOf)
	blocked := len(t.byState[stale]) >= maxStaleAttempts
	for _, l := range j.possibleBlockers() {
		// Jobs that were lost together would block each other's reruns, so they do not block a rerun of any of them.
		together := earlier >= 0 && (l.mayRetryLocally() || l.sharedLeaseWith(j.key.active[earlier]))
		if j.leaseUsableBy(l) && !together && !l.isPresumedStopped() {
			blocked = true
			l.markBlocking()
		}
	}
	return blocked || t.draining() || slices.ContainsFunc(t.restartCauses, (*job).awaitsRestart)
}

// markBlocking records that this stale attempt blocks another job. t.mu must be held.
func (j *job) markBlocking() {
	if !j.blocksOthers {
		j.blocksOthers = true
		j.relist()
	}
	j.alertHung()
}

// jobsOf returns the jobs of an identity that can have had a lease. t.mu must be held.
func (t *Table) jobsOf(id leaseclient.Identity) []*job {
	if k := t.keys[id]; k != nil {
		return k.active
	}
	return nil
}

// reportLoss tells the pool that a job in hand is lost, so that the worker hears of it. A job that is finishing was
// acknowledged. t.mu must be held.
func (j *job) reportLoss() {
	if j.state == atWorker && !j.finishing {
		j.t.opts.Pool.MarkStale(j.ref.LeaseID)
	}
}

// BlockIfLost implements [Scheduler].
func (t *Table) BlockIfLost(ref leaseclient.Ref) bool { return t.opts.Pool.BlockIfLost(ref) }

// StaleLeases returns the lease of each lost job that may still run.
func (t *Table) StaleLeases() []leaseclient.Ref {
	t.mu.Lock()
	defer t.mu.Unlock()
	var refs []leaseclient.Ref
	for _, j := range t.byState[stale] {
		refs = append(refs, j.ref)
	}
	for _, j := range t.byState[atWorker] {
		if !j.finishing && j.leaseEnded() {
			refs = append(refs, j.ref)
		}
	}
	return refs
}
