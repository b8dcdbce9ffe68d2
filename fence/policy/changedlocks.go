package policy

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// ChangedLocks returns a warning for each queue whose jobs map to different locks under p than
// under the earlier policy. Each lock has its own sequence of fencing tokens, so a database that
// stores the tokens of the old locks would refuse writes from later jobs.
func (p *Policy) ChangedLocks(earlier *Policy) []string {
	if p == nil || earlier == nil {
		return nil
	}
	var warnings []string
	for _, r := range slices.Concat(p.rabbit.acks, earlier.rabbit.acks) {
		// Use the queue pattern itself as a sample queue name, to find the corresponding rule in
		// both policies.
		forItsKind := func(other *ackRule) bool { return other.kind.covers(r.kind) }
		changed := earlier.changedComponents(earlier.ackRuleOf(r.queue.raw, forItsKind), p.ackRuleOf(r.queue.raw, forItsKind))
		warning := fmt.Sprintf("jobs in queue %q now use different locks because %s changed, so their fencing tokens start over; "+
			"if a database stores these tokens, stop the workers and run `fencerider recover --next-epoch --reason policy`",
			r.queue.raw, strings.Join(changed, ", "))
		if len(changed) > 0 && !slices.Contains(warnings, warning) {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}

// changedComponents returns the names of the identity components that differ between two job rules.
// Rule a is from the earlier policy p, and rule b is from the new policy.
//
// Reading the key from a new field doesn't count as a change if one of p's hints recommended that
// field, because the affected jobs had no lock before. It does count if b also applies to jobs in
// which a has already found keys.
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
		corrected := i == keyIndex && !matched && (slices.ContainsFunc(after.sources(), wasAdvised) || p.isCorrectedBy(a, b))
		same := reflect.DeepEqual(before, after) || after.readsAllSourcesOf(before) || i == keyIndex && p.findsSameKeys(a, b)
		if (replaces || !advised) && !corrected && !same {
			names = append(names, name)
		}
	}
	return names
}

// findsSameKeys reports whether p's rule a has found keys in jobs, and the rule b would find the
// same keys in all of them.
func (p *Policy) findsSameKeys(a, b *ackRule) bool {
	keyed := slices.DeleteFunc(p.seen.of(a), func(j seenJob) bool { return j.keyless })
	return len(keyed) > 0 && !slices.ContainsFunc(keyed, func(j seenJob) bool {
		_, same := j.under(b)
		return !same
	})
}

// isCorrectedBy reports whether p's rule a has only seen jobs without a key, and the rule b reads a
// field with almost the same name.
func (p *Policy) isCorrectedBy(a, b *ackRule) bool {
	seen := p.seen.of(a)
	return len(seen) > 0 && !slices.ContainsFunc(seen, func(j seenJob) bool { return !j.keyless }) &&
		len(a.keySources) > 0 && slices.EqualFunc(a.keySources, b.keySources, looksMisspelled)
}
