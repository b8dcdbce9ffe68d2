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
	// maxWaitRequeues is the delivery count at which the sidecar stops requeueing a job that has
	// merely waited too long under on_conflict: hold. The same limit applies when the sidecar
	// requeues jobs to free prefetch slots for an earlier job that is still in the queue.
	maxWaitRequeues = 2
)

// requeueLimits are the delivery counts at which the sidecar changes how it treats a held job.
type requeueLimits struct {
	// conflict is the delivery count at which a job is no longer requeued because its key is busy.
	// longWait is the count at which it is no longer requeued after waiting for maxWait.
	conflict, longWait int
	// lookAhead is the delivery count at which a held job stops the sidecar from fetching beyond
	// the prefetch. A job that overtakes the held job could crash the worker, which would raise the
	// delivery count of every held job.
	lookAhead int
	// deferRequeue is the delivery count at which the sidecar continues to hold a job after its
	// worker leaves, instead of requeueing it. risk is the count at which a requeue raises the
	// job_at_risk alert. From that count on, basic.get also waits for the job.
	deferRequeue, risk int
}

// limits returns the requeue limits that apply to a held job under its policy rule.
func (s *Dispatcher) limits(a *Arrival) requeueLimits {
	n := s.rules.MaxConflictRequeues
	l := requeueLimits{conflict: requeueOnce, longWait: max(2*n, RepublishAt), lookAhead: maxWaitRequeues, deferRequeue: maxWaitRequeues}
	if a.Decision.Requeue {
		l.conflict, l.lookAhead, l.deferRequeue = n, max(2*n, requeueOnce), max(n, maxWaitRequeues)
	}
	l.risk = 2 * l.deferRequeue
	return l
}

// deferTimeoutsByCount lists timeouts for deferred jobs, which the sidecar still holds although
// their consumer is gone. Such a job waits for some consumer to take an earlier job with the same
// key. When the timeout expires, all of the key's deferred jobs are requeued, which raises their
// delivery counts.
//
// The index is the job's delivery count minus requeueLimits.deferRequeue. A higher count suggests
// that consumers are short-lived, so the job waits longer for the next one.
//
// For comparison, a consumer that is waiting for a missing earlier job frees prefetch slots for it
// after 500 ms, and overtakes it after 2 s.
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
