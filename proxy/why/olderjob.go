package why

import (
	"slices"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// A sidecar can't see which of the delivered jobs its worker has started. A job that seems to hang
// may be healthy, and merely waiting behind an older job in the worker's prefetch buffer. This file
// finds that older job.

// oldestJobBefore returns the oldest job at the worker of sidecar s. own is the job that is being
// diagnosed. found is false if that job is itself the oldest.
func oldestJobBefore(s roster.Sidecar, own roster.Item) (oldest roster.Item, found bool) {
	// Treat a stale attempt as the oldest job. Its age is measured from when it lost its lease, so
	// it can't be compared with the ages of other jobs.
	if i := slices.IndexFunc(s.Items, func(o roster.Item) bool { return o.Identity != own.Identity && occupiesWorker(o) }); i >= 0 {
		return s.Items[i], true
	}
	// Take the first job that is at the worker. Reports list items oldest first, and break ties by
	// delivery order.
	oldest = own
	if i := slices.IndexFunc(s.Items, func(o roster.Item) bool { return o.Kind == roster.AtWorker }); i >= 0 {
		oldest = s.Items[i]
	}
	if s.Keyless.Jobs > 0 && s.Keyless.AgeMS >= oldest.AgeMS {
		return s.Keyless, true
	}
	return oldest, oldest.Identity != own.Identity
}

// adviseOnOldestJob returns advice that points to the worker's oldest job. own is the job that is
// being diagnosed, and the oldest job may be keeping it from starting. The result is nil if own is
// itself the oldest job.
func (in *query) adviseOnOldestJob(s roster.Sidecar, own roster.Item) *Advice {
	oldest, found := oldestJobBefore(s, own)
	if !found {
		return nil
	}
	age := "was delivered " + display.Duration(oldest.AgeMS) + " ago"
	if oldest.Kind == roster.Stale {
		age = "lost its lease " + display.Duration(oldest.AgeMS) + " ago, and may still be running"
	}
	advice := func(job, next string) string {
		return "The worker's oldest job " + job + ". It " + age + ". The job for key " + own.Identity.TargetID +
			" may be waiting behind it in the worker's prefetch buffer. " + next
	}
	switch key := oldest.Identity.TargetID; {
	case !in.inScope(oldest.Identity):
		return &Advice{Text: advice("is outside your scope", "Before you cancel anything, add --all-owners to see that job.")}
	case key == "":
		return &Advice{Text: advice("has no key, and is from "+label(oldest.Queue, oldest.Job),
			"If the oldest job hangs, restart the worker instead of cancelling this job.")}
	default:
		return &Advice{
			Text:    advice("has the key "+key+", and is from "+label(oldest.Queue, oldest.Job), "Check the oldest job before you cancel anything:"),
			Command: "fencerider why " + key,
		}
	}
}

// olderJobAdvice returns the advice to check an older job at the lock holder's worker, or nil if
// there is no older job.
func (l Lock) olderJobAdvice() *Advice {
	for _, attempt := range l.Attempts {
		if l.Holder != nil && !attempt.Stale && attempt.LeaseID == l.Holder.LeaseID {
			return attempt.olderJobAdvice
		}
	}
	return nil
}
