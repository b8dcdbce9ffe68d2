package policy

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// ChangedLocks returns a warning for each queue whose jobs get other locks from p than from an earlier policy. Each
// lock counts its own tokens, so a database that stores a job's token would refuse the writes of the next jobs.
func (p *Policy) ChangedLocks(earlier *Policy) []string {
	if p == nil || earlier == nil {
		return nil
	}
	var warnings []string
	for _, r := range slices.Concat(p.rabbit.acks, earlier.rabbit.acks) {
		// The text of a pattern stands for the queues that it matches.
		forItsKind := func(other *ackRule) bool { return other.kind.covers(r.kind) }
		changed := earlier.changedComponents(earlier.ackRuleOf(r.queue.raw, forItsKind), p.ackRuleOf(r.queue.raw, forItsKind))
		warning := fmt.Sprintf("the jobs of queue %q get other locks, because %s has changed, and their fencing tokens start again; "+
			"if a database stores these tokens, stop the workers and run `fencerider recover --next-epoch --reason policy`",
			r.queue.raw, strings.Join(changed, ", "))
		if len(changed) > 0 && !slices.Contains(warnings, warning) {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}

// changedComponents names the components in which the locks of two rules for jobs differ. a is a rule of p.
// A key that p has advised is that of jobs which had no lock, unless it replaces a key that jobs have.
func (p *Policy) changedComponents(a, b *ackRule) (names []string) {
	if a == nil || b == nil || !a.onDelivery || !b.onDelivery || a.identity == nil || b.identity == nil {
		return nil
	}
	matched := p.matched.slot(a.at).Load()
	replaces := matched && b.kind.covers(a.kind)
	wasAdvised := func(source string) bool { return p.advisedSources.slot(source).Load() }
	for i, name := range componentNames {
		before, after := a.identity[i], b.identity[i]
		advised := i == keyIndex && after.templates[0].uses(func(s source) bool { return wasAdvised(s.raw) })
		corrected := i == keyIndex && !matched && slices.ContainsFunc(after.sources(), wasAdvised)
		if (replaces || !advised) && !corrected && !reflect.DeepEqual(before, after) && !after.readsAllSourcesOf(before) {
			names = append(names, name)
		}
	}
	return names
}
