package why

import (
	"slices"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// A sidecar can't see which of the delivered jobs its worker has started. A job that seems to hang
// may be healthy, and only wait in the worker's prefetch buffer behind an older job.

// oldestJobBefore returns the oldest job of a sidecar's worker, unless that is the job of own.
func oldestJobBefore(s roster.Sidecar, own roster.Item) (oldest roster.Item, found bool) {
	// The age of a stale attempt counts from the loss of its lease, so it can't be compared.
	if i := slices.IndexFunc(s.Items, func(o roster.Item) bool { return o.Identity != own.Identity && occupiesWorker(o) }); i >= 0 {
		return s.Items[i], true
	}
	// A report lists the oldest items first, and those of equal age in the order of their delivery.
	oldest = own
	if i := slices.IndexFunc(s.Items, func(o roster.Item) bool { return o.Kind == roster.AtWorker }); i >= 0 {
		oldest = s.Items[i]
	}
	if s.Keyless.Jobs > 0 && s.Keyless.AgeMS >= oldest.AgeMS {
		return s.Keyless, true
	}
	return oldest, oldest.Identity != own.Identity
}

// adviseOnOldestJob names the job behind which the job of own may be waiting, or returns nil.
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
		return "The worker's oldest job " + job + ". It " + age + ". The job of " + own.Identity.TargetID +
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

// olderJobAdvice returns the advice about the oldest job at the holder's worker, or nil.
func (l Lock) olderJobAdvice() *Advice {
	for _, attempt := range l.Attempts {
		if l.Holder != nil && !attempt.Stale && attempt.LeaseID == l.Holder.LeaseID {
			return attempt.olderJobAdvice
		}
	}
	return nil
}
