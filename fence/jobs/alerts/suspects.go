package alerts

import (
	"slices"
	"strings"
)

// Suspects reports whether job is listed among the jobs that may have made the refused write.
func (p *Refusal) Suspects(job Label) bool { return slices.Contains(p.result.Jobs, job) }

// SuspectsUnleased reports whether the refused write may have come from a job that should have a
// lease but is running without one.
func (p *Refusal) SuspectsUnleased() bool { return p.suspectLacksLease }

// MarkUnleased records that the refused write may have come from a job that should have a lease but
// is running without one.
func (p *Refusal) MarkUnleased() { p.suspectLacksLease = true }

// RemoveSuspect stops listing job as a possible source of the refused writes that another job more
// likely made, according to hasLikelierWriter. The job remains listed for writes to its own key,
// targetID.
func (all Refusals) RemoveSuspect(job Label, targetID string, hasLikelierWriter func(*Refusal) bool) {
	clearIn := func(p *Refusal) {
		if !p.isReported() && p.result.TargetID != targetID && hasLikelierWriter(p) {
			p.removeSuspect(job)
		}
	}
	for _, e := range all {
		if !e.wholeGroup {
			clearIn(e.Refusal)
			continue
		}
		for _, p := range e.group.missing {
			clearIn(p)
		}
	}
}

// removeSuspect removes job from the possible sources of the write, unless it is the only job
// listed. Jobs without IDs can have identical labels, so only the last match is removed.
func (p *Refusal) removeSuspect(job Label) {
	r := &p.result
	for i, suspect := range slices.Backward(r.Jobs) {
		if suspect != job || len(r.Jobs) == 1 {
			continue
		}
		r.Jobs = slices.Delete(r.Jobs, i, i+1)
		if p.fromLeasedJob {
			r.Kind = kindsOf(r.Jobs)
		}
		return
	}
}

// kindsOf lists the distinct types of the given jobs, as in "tasks.bill or tasks.ship".
func kindsOf(suspects []Label) string {
	var kinds []string
	for _, s := range suspects {
		kinds = append(kinds, s.Kind)
	}
	slices.Sort(kinds)
	kinds = slices.Compact(kinds)
	if len(kinds) > maxSuspects {
		kinds = append(kinds[:maxSuspects], "others")
	}
	if len(kinds) > 1 && kinds[0] == "" {
		kinds[0] = "a job of unknown kind"
	}
	return strings.Join(kinds, " or ")
}
