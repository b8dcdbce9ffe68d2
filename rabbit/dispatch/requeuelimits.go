package dispatch

import (
	"time"

	"github.com/starintel/fencerider/fence/jobs"
)

// A quorum queue counts each return of a job, and drops the job at a limit that the sidecar does not know.
const (
	// requeueOnce limits the requeues that the policy does not ask for: a job is requeued only while its delivery count is zero.
	requeueOnce = 1
	// maxWaitRequeues is how many returns waiting may cost a job under on_conflict: hold. It also ends the requeues that make
	// room for a missing job.
	maxWaitRequeues = 2
)

// requeueLimits are the delivery counts from which a held job is treated differently.
type requeueLimits struct {
	// conflict ends the requeues for a busy target, and longWait those after maxWait.
	conflict, longWait int
	// lookAhead stops the look-ahead. A job that overtakes may crash the worker, which costs every held job a return.
	lookAhead int
	// deferRequeue keeps the job in the sidecar when its worker leaves. risk raises the alert, and makes basic.get wait.
	deferRequeue, risk int
}

// limits returns the limits for the rule of a held job.
func (s *Dispatcher) limits(a *Arrival) requeueLimits {
	n := s.rules.MaxConflictRequeues
	l := requeueLimits{conflict: requeueOnce, longWait: 2 * n, lookAhead: maxWaitRequeues, deferRequeue: maxWaitRequeues}
	if a.Decision.Requeue {
		l.conflict, l.lookAhead, l.deferRequeue = n, max(2*n, requeueOnce), max(n, maxWaitRequeues)
	}
	l.risk = 2 * l.deferRequeue
	return l
}

// deferTimeoutsByCount has the patience of a staying job, by its returns beyond the limit "stay". Its end costs the whole line a return.
// Each further return shows that consumers come and go, so the job waits longer for the next one. A consumer makes room for a
// missing job after 500 ms, and overtakes it after 2 s.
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

// wasDeferred reports whether a job has more returns than waiting may cost, as after a stay that has ended with its turn.
func (s *Dispatcher) wasDeferred(a *Arrival) bool { return a.deliveryCount > s.limits(a).deferRequeue }

// atRisk reports whether a job's queue may soon drop it.
func (s *Dispatcher) atRisk(a *Arrival) bool {
	return a.Job != nil && !a.reachedMaxRequeues() && !a.cancelledByOperator() && a.deliveryCount >= s.limits(a).risk
}
