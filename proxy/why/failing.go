package why

import (
	"fmt"

	"github.com/starintel/fencerider/proxy/roster"
)

// addFailing adds the job of a lock that a sidecar's worker keeps requeuing. Each sidecar counts by itself, so the highest count
// applies.
func (in *inquiry) addFailing(l *Lock, s roster.Sidecar) {
	if !in.owns(s.Principal) {
		return
	}
	for _, f := range s.Failing {
		if f.Identity == l.Identity && (l.Failing == nil || f.Requeues > l.Failing.Requeues) {
			l.Failing = &f
		}
	}
}

// isHeldByFailingJob reports whether the end of the current lease would only start the failing job again. The leases of such a
// job are often too short for a report, so a holder without a reported job counts unless it has kept the lease for longer.
func (l Lock) isHeldByFailingJob() bool {
	h := l.Holder
	switch {
	case l.Failing == nil, h == nil, h.Other, h.Unrenewed:
		return false
	case h.Queue == "":
		return h.HeldMS < roster.SlowestReport.Milliseconds()
	}
	return h.Queue == l.Failing.Queue && h.Job == l.Failing.Job
}

// adviseFailing returns the steps that end the runs of a job that always fails.
func adviseFailing(f roster.Failing) []Advice {
	steps := []Advice{
		{Text: fmt.Sprintf("The worker has requeued the job from %s %d times in a row, and that job keeps its place.",
			label(f.Queue, f.Job), f.Requeues)},
		{Text: "Remove the cause of its failure, or let the worker reject it without a requeue (docs/when-a-job-fails.md)."},
	}
	switch {
	case !f.Countable:
	case f.MaxRequeues > 0:
		steps = append(steps, Advice{Text: fmt.Sprintf("Otherwise the sidecar rejects it after %d runs (max_requeues).", f.MaxRequeues+1)})
	default:
		steps = append(steps, Advice{
			Text: "Or keep dead letters for its queue (docs/dead-letters.md), and then add max_requeues to the queue's rule.",
		})
	}
	return steps
}
