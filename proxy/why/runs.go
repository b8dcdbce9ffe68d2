package why

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/roster"
)

// Run is a job of a lock that a worker has, or may still run, as its sidecar has last reported it.
type Run struct {
	Who
	LeaseID string
	Lost    bool
	// EndsSoon is set for a lost run that its library stops, or whose worker is about to be restarted.
	EndsSoon bool

	// restartable is that of a [roster.Item].
	restartable bool
	// others counts the worker's other jobs with leases in hand.
	others int
	// behind names the key of a lost run that occupies the same worker. If that worker has one
	// thread, this job has not begun.
	behind string
	// older is the advice about the worker's oldest job, if that is not this job.
	older *Advice
}

// addRun adds the run of a report's item, if it has one.
func (in *inquiry) addRun(l *Lock, s roster.Sidecar, item roster.Item) {
	if item.Kind != roster.InHand && item.Kind != roster.Lost {
		return
	}
	run := Run{
		Who:         whoOf(s),
		LeaseID:     item.LeaseID,
		Lost:        item.Kind == roster.Lost,
		EndsSoon:    EndsSoon(item.Detail),
		restartable: item.Restartable,
		older:       in.adviseOnOldestJob(s, item),
	}
	for _, o := range s.Items {
		switch {
		case o.LeaseID == item.LeaseID:
		case o.Kind == roster.InHand:
			run.others += o.Jobs
		case o.Identity == item.Identity || !occupiesWorker(o):
		case in.inScope(o.Identity):
			run.behind = o.Identity.TargetID
		default:
			run.behind = "another key"
		}
	}
	l.Runs = append(l.Runs, run)
}

// EndsSoon reports whether the detail of a lost job says that its end is near.
func EndsSoon(detail string) bool {
	return strings.HasPrefix(detail, jobs.LostAndStopping) || strings.HasPrefix(detail, jobs.LostUntilRestart)
}

// occupiesWorker reports whether an item is a lost run on an open channel that no library is
// stopping. Only a lost job whose channel has closed has a remaining time.
func occupiesWorker(item roster.Item) bool {
	return item.Kind == roster.Lost && item.LeftMS == 0 && !strings.HasPrefix(item.Detail, jobs.LostAndStopping)
}

// RunOf returns the run of a job that has its lease, or the zero value.
func (l Lock) RunOf(b Begun) Run {
	if i := slices.IndexFunc(l.Runs, func(r Run) bool { return r.LeaseID == b.LeaseID }); i >= 0 {
		return l.Runs[i]
	}
	return Run{}
}

// adviseOnRun returns what an operator should know before cancelling the job that keeps a key, or nil.
func adviseOnRun(l Lock) *Advice {
	b, found := l.Blocker()
	switch run := l.RunOf(b); {
	case !found:
	case run.behind != "":
		return &Advice{Text: "But this job may not have begun: its worker still has a lost run of " + run.behind +
			". If the worker has one thread, restart it, and cancel nothing."}
	case run.restartable:
		return &Advice{
			Text: "If its run hangs, paste this instead; the flag cannot be added later. " +
				"It restarts the worker unless the run ends within 10 s. " +
				fmt.Sprintf("That cuts off the worker's other jobs (%d with a key, and any without). ", run.others) +
				"They run again, but one that is already acknowledged is lost:",
			Command: b.Command(l.Identity) + " --restart-worker",
		}
	}
	return nil
}
