package alerts

import (
	"slices"
	"strings"
)

// Suspects reports whether the refusal names a job.
func (p *Refusal) Suspects(job Label) bool { return slices.Contains(p.result.Jobs, job) }

// SuspectsUnleased reports whether the refusal names a job that lacks its lease by mistake.
func (p *Refusal) SuspectsUnleased() bool { return p.suspectLacksLease }

// MarkUnleased sets [Refusal.SuspectsUnleased].
func (p *Refusal) MarkUnleased() { p.suspectLacksLease = true }

// RemoveSuspect removes a job from the suspects of each refusal that has a likelier author. The job stays a suspect of a write for its
// own target.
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

// removeSuspect removes the last suspect with a label, unless it is the only one. Jobs without an id can have equal labels.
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

// kindsOf names the kinds of some jobs, as in "tasks.bill or tasks.ship".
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
		kinds[0] = "a job without a kind"
	}
	return strings.Join(kinds, " or ")
}
