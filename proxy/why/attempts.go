package why

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/roster"
)

// Attempt is a job of a lock that a worker has, or may still run, as its sidecar has last reported it.
type Attempt struct {
	Who
	LeaseID string
	Stale   bool
	// EndsSoon is set for a lost run that its library stops, or whose worker is about to be restarted.
	EndsSoon bool

	// restartable is that of a [roster.Item].
	restartable bool
	// otherJobs counts the worker's other jobs with leases in hand.
	otherJobs int
	// blockedByKey names the key of a lost run that occupies the same worker. If that worker has one
	// thread, this job has not begun.
	blockedByKey string
	// olderJobAdvice is the advice about the worker's oldest job, if that is not this job.
	olderJobAdvice *Advice
}

// addAttempt adds the run of a report's item, if it has one.
func (in *query) addAttempt(l *Lock, s roster.Sidecar, item roster.Item) {
	if item.Kind != roster.AtWorker && item.Kind != roster.Stale {
		return
	}
	attempt := Attempt{
		Who:            whoOf(s),
		LeaseID:        item.LeaseID,
		Stale:          item.Kind == roster.Stale,
		EndsSoon:       EndsSoon(item.Detail),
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

// EndsSoon reports whether the detail of a lost job says that its end is near.
func EndsSoon(detail string) bool {
	return strings.HasPrefix(detail, jobs.DetailStaleStopping) || strings.HasPrefix(detail, jobs.DetailStaleUntilRestart)
}

// occupiesWorker reports whether an item is a lost run on an open channel that no library is
// stopping. Only a lost job whose channel has closed has a remaining time.
func occupiesWorker(item roster.Item) bool {
	return item.Kind == roster.Stale && item.LeftMS == 0 && !strings.HasPrefix(item.Detail, jobs.DetailStaleStopping)
}

// AttemptOf returns the run of a job that has its lease, or the zero value.
func (l Lock) AttemptOf(b StartedJob) Attempt {
	if i := slices.IndexFunc(l.Attempts, func(r Attempt) bool { return r.LeaseID == b.LeaseID }); i >= 0 {
		return l.Attempts[i]
	}
	return Attempt{}
}

// adviseBeforeCancel returns what an operator should know before cancelling the job that keeps a key, or nil.
func adviseBeforeCancel(l Lock) *Advice {
	b, found := l.Blocker()
	switch attempt := l.AttemptOf(b); {
	case !found:
	case attempt.blockedByKey != "":
		return &Advice{Text: "But this job may not have begun: its worker still has a lost run of " + attempt.blockedByKey +
			". If the worker has one thread, restart it, and cancel nothing."}
	case attempt.restartable:
		return &Advice{
			Text: "If its run hangs, paste this instead; the flag cannot be added later. " +
				"It restarts the worker unless the run ends within 10 s. " +
				fmt.Sprintf("That cuts off the worker's other jobs (%d with a key, and any without). ", attempt.otherJobs) +
				"They run again, but one that is already acknowledged is lost:",
			Command: b.CancelCommand(l.Identity) + " --restart-worker",
		}
	}
	return nil
}
