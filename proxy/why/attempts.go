package why

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/roster"
)

// Attempt describes a job that is at a worker, as last reported by the worker's sidecar. It can be
// a stale attempt: one that has lost its lease but may still be running.
type Attempt struct {
	Who
	LeaseID string
	Stale   bool
	// EndsSoon is set for a stale attempt if a client library is stopping it, or if its worker is
	// about to be restarted.
	EndsSoon bool

	// restartable is set if `fencerider cancel --restart-worker` can stop this attempt. It is
	// copied from [roster.Item].
	restartable bool
	// otherJobs is the number of other jobs that are at the same worker and hold a lease.
	otherJobs int
	// blockedByKey is the key of a stale attempt that may still be running in the same worker. If
	// the worker is single-threaded, that attempt is keeping this job from starting.
	blockedByKey string
	// olderJobAdvice points the operator to the worker's oldest job. It is nil if this job is the
	// oldest.
	olderJobAdvice *Advice
}

// addAttempt appends an item from the report of sidecar s to l.Attempts, if the item is a job at
// the worker or a stale attempt.
func (in *query) addAttempt(l *Lock, s roster.Sidecar, item roster.Item) {
	if item.Kind != roster.AtWorker && item.Kind != roster.Stale {
		return
	}
	attempt := Attempt{
		Who:            whoOf(s),
		LeaseID:        item.LeaseID,
		Stale:          item.Kind == roster.Stale,
		EndsSoon:       item.Reason.EndsSoon(),
		restartable:    item.Restartable,
		olderJobAdvice: in.adviseOnOldestJob(s, item),
	}
	for _, o := range s.Items {
		switch {
		case o.LeaseID == item.LeaseID:
		case o.Kind == roster.AtWorker:
			attempt.otherJobs += o.Jobs
		case o.Identity == item.Identity || !occupiesWorker(o):
		case in.inScope(o.Identity):
			attempt.blockedByKey = o.Identity.TargetID
		default:
			attempt.blockedByKey = "another key"
		}
	}
	l.Attempts = append(l.Attempts, attempt)
}

// occupiesWorker reports whether item is a stale attempt (a job that lost its lease) that may block
// a worker thread indefinitely. That is the case if its channel is still open and no client library
// is stopping it. A zero LeftMS means that the channel is open, because a stale attempt has a
// remaining time only after its channel has closed.
func occupiesWorker(item roster.Item) bool {
	return item.Kind == roster.Stale && item.LeftMS == 0 && item.Reason != jobs.ReasonStaleStopping
}

// AttemptOf returns the current attempt of job b, or the zero value if b doesn't hold a lease.
func (l Lock) AttemptOf(b StartedJob) Attempt {
	if i := slices.IndexFunc(l.Attempts, func(r Attempt) bool { return r.LeaseID == b.LeaseID }); i >= 0 {
		return l.Attempts[i]
	}
	return Attempt{}
}

// adviseBeforeCancel returns a warning or an alternative command that an operator should see before
// cancelling the job that blocks a key. It returns nil if neither applies.
func adviseBeforeCancel(l Lock) *Advice {
	b, found := l.Blocker()
	switch attempt := l.AttemptOf(b); {
	case !found:
	case attempt.blockedByKey != "":
		return &Advice{Text: "This job may not have started yet, because its worker may still be running a stale attempt for " +
			attempt.blockedByKey + ". If the worker is single-threaded, restart the worker instead of cancelling this job."}
	case attempt.restartable:
		return &Advice{
			Text: "If the job hangs, use the following command instead, because --restart-worker can't be added after cancelling. " +
				"It restarts the worker unless the attempt stops within 10 s. " +
				fmt.Sprintf("The restart interrupts the worker's other jobs (%d with a key, plus any without a key). ", attempt.otherJobs) +
				"Those jobs are retried, but a job that the worker has already acknowledged is lost:",
			Command: b.CancelCommand(l.Identity) + " --restart-worker",
		}
	}
	return nil
}
