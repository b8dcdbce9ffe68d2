package why

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// WaitingJob is a job that is waiting for a lock in one of the requester's sidecars.
type WaitingJob struct {
	Who
	Queue string     `json:"queue"`
	Job   roster.Job `json:"job,omitzero"`
	AgeMS int64      `json:"age_ms"`
}

// addWaitingJobs adds the jobs that a report item names to l.FirstWaiting, and keeps the oldest.
func (l *Lock) addWaitingJobs(who Who, item roster.Item) {
	if item.Kind != roster.Waiting || item.Jobs == 0 {
		return
	}
	named := item.Oldest
	if len(named) == 0 {
		named = []roster.WaitingJob{{Job: item.Job, AgeMS: item.AgeMS}}
	}
	for _, j := range named {
		l.FirstWaiting = append(l.FirstWaiting, WaitingJob{Who: who, Queue: item.Queue, Job: j.Job, AgeMS: j.AgeMS})
	}
	slices.SortStableFunc(l.FirstWaiting, func(a, b WaitingJob) int { return cmp.Compare(b.AgeMS, a.AgeMS) })
	l.FirstWaiting = l.FirstWaiting[:min(len(l.FirstWaiting), roster.MaxListedJobs)]
}

// waitingJobs returns how many of the requester's jobs are waiting for the lock.
func (l Lock) waitingJobs() (n int) {
	for _, p := range l.Waiting {
		n += p.Jobs
	}
	return n
}

// firstWaiting prints the jobs that have waited longest. It prints nothing for a single job, which
// the summary of waiting jobs already names.
func (t table) firstWaiting(l Lock) {
	if len(l.FirstWaiting) < 2 {
		return
	}
	t.heading("jobs that have waited longest", len(l.FirstWaiting))
	for _, j := range l.FirstWaiting {
		t.row("  "+j.String(), "for "+display.Duration(j.AgeMS), label(j.Queue, j.Job))
	}
	if more := l.waitingJobs() - len(l.FirstWaiting); more > 0 {
		t.row("  and " + display.Count(more, "more job", "more jobs"))
	}
}
