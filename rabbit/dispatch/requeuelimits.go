package dispatch

import (
	"time"

	"github.com/starintel/fencerider/fence/jobs"
)

// These limits on a job's delivery count are deliberately low. A quorum queue counts each requeue
// and drops the job at its delivery limit, which the sidecar doesn't know.
const (
	// requeueOnce is the limit for requeues that the policy doesn't ask for. It allows a requeue
	// only while the job's delivery count is zero.
	requeueOnce = 1
	// maxWaitRequeues is how many counted requeues a job may incur just by waiting under
	// on_conflict: hold. It also limits the requeues that free prefetch slots for an earlier job
	// that is still in the queue.
	maxWaitRequeues = 2
)

// requeueLimits are the delivery counts at which the sidecar changes how it treats a held job.
type requeueLimits struct {
	// conflict is the delivery count at which a job is no longer requeued because its key is busy.
	// longWait is the count at which it is no longer requeued after waiting for maxWait.
	conflict, longWait int
	// lookAhead is the delivery count at which a held job stops the look-ahead. A job that
	// overtakes it could crash the worker, which would add a counted requeue to every held job.
	lookAhead int
	// deferRequeue is the delivery count at which the sidecar continues to hold a job after its
	// worker leaves. risk is the count at which a requeue raises the job_at_risk alert, and
	// basic.get waits for the job.
	deferRequeue, risk int
}

// limits returns the requeue limits that apply to a held job under its policy rule.
func (s *Dispatcher) limits(a *Arrival) requeueLimits {
	n := s.rules.MaxConflictRequeues
	l := requeueLimits{conflict: requeueOnce, longWait: 2 * n, lookAhead: maxWaitRequeues, deferRequeue: maxWaitRequeues}
	if a.Decision.Requeue {
		l.conflict, l.lookAhead, l.deferRequeue = n, max(2*n, requeueOnce), max(n, maxWaitRequeues)
	}
	l.risk = 2 * l.deferRequeue
	return l
}

// deferTimeoutsByCount lists how long a job with a deferred requeue waits for some consumer to take
// an earlier job with its key. The index is how far the job's delivery count exceeds
// requeueLimits.deferRequeue.
//
// When a timeout expires, all of the key's deferred jobs are requeued, and each requeue is counted.
// A higher count suggests that consumers are short-lived, so the job waits longer for the next one.
// For comparison, a consumer frees prefetch slots for a missing earlier job after 500 ms, and
// overtakes that job after 2 s.
var deferTimeoutsByCount = []jobs.DeferTimeouts{
	{Contended: 300 * time.Millisecond, Idle: 4 * time.Second},
	{Contended: 300 * time.Millisecond, Idle: 20 * time.Second},
	{Contended: time.Second, Idle: 90 * time.Second},
	{Contended: time.Second, Idle: 6 * time.Minute},
	{Contended: time.Second, Idle: maxWait},
	{Contended: maxWait, Idle: maxWait},
}

func (s *Dispatcher) deferTimeouts(a *Arrival) jobs.DeferTimeouts {
	return deferTimeoutsByCount[min(max(a.deliveryCount-s.limits(a).deferRequeue, 0), len(deferTimeoutsByCount)-1)]
}

// wasDeferred reports whether a job's delivery count exceeds the threshold for deferring requeues.
// That usually means that a sidecar deferred the job's requeue, and requeued it when it was next to
// run.
func (s *Dispatcher) wasDeferred(a *Arrival) bool { return a.deliveryCount > s.limits(a).deferRequeue }

// atRisk reports whether a job has been requeued so often that its quorum queue may soon drop it.
func (s *Dispatcher) atRisk(a *Arrival) bool {
	return a.Job != nil && !a.reachedMaxRequeues() && !a.cancelledByOperator() && a.deliveryCount >= s.limits(a).risk
}
