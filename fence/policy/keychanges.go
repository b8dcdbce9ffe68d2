package policy

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// KeyChanges describes the jobs in which the earlier policy has found a key, and for which p would
// read another key or none. Each line names a queue and shows both keys.
//
// It compares what happens to those jobs instead of the text of the rules, so rules may be moved,
// split or rewritten freely. Bodies aren't remembered, so a new condition on the body is assumed to
// match some of the jobs.
func (p *Policy) KeyChanges(earlier *Policy) []string {
	changes := map[string]bool{}
	p.replay(earlier, func(seenJob) {}, func(change string) { changes[change] = true })
	lines := slices.Sorted(maps.Keys(changes))
	if len(lines) > maxProblems {
		lines = append(lines[:maxProblems], fmt.Sprintf("and %d more", len(lines)-maxProblems))
	}
	return lines
}

// InheritSeenJobs makes p remember the jobs that the earlier policy has seen, except those whose key
// changes. Without that, a harmless reload would let the next reload change any key.
func (p *Policy) InheritSeenJobs(earlier *Policy) { p.replay(earlier, p.seen.add, func(string) {}) }

// replay applies p to each job that the earlier policy has seen. For each rule that the job may
// reach, it calls either kept with the job as that rule sees it, or changed with a description.
func (p *Policy) replay(earlier *Policy, kept func(seenJob), changed func(string)) {
	if earlier == nil {
		return
	}
	seen := earlier.seen.all()
	forKeyless := map[*ackRule][]*ackRule{}
	for _, j := range seen {
		if j.keyless {
			forKeyless[j.rule] = append(forKeyless[j.rule], p.rulesFor(j, earlier)...)
		}
	}
	for _, j := range seen {
		rules := p.rulesFor(j, earlier)
		for i, r := range rules {
			moved, same := j.under(r)
			switch {
			case same:
				kept(moved)
			case j.keyless:
			case i < len(rules)-1 && slices.Contains(forKeyless[j.rule], r):
				// Jobs without a key are fixed by inserting a rule for them. If that rule selects
				// them by their body, nothing shows that it also matches other jobs.
			default:
				changed(j.describeChange(r, len(rules) == 1))
			}
		}
	}
}

// rulesFor returns the rules of p that a job of the earlier policy may reach, in order. The last
// entry gets the job if no other does, and is nil if the job then has no rule.
func (p *Policy) rulesFor(j seenJob, earlier *Policy) (rules []*ackRule) {
	for i := range p.rabbit.acks {
		r := &p.rabbit.acks[i]
		switch possible, certain := j.matches(r); {
		case certain:
			return append(rules, r)
		case possible && !earlier.hasRuledOut(j, r):
			rules = append(rules, r)
		}
	}
	return append(rules, nil)
}

// hasRuledOut reports whether a job can't match r, because it would then have matched one of the
// rules that precede its own rule in p.
func (p *Policy) hasRuledOut(j seenJob, r *ackRule) bool {
	for i := 0; &p.rabbit.acks[i] != j.rule; i++ {
		passed := &p.rabbit.acks[i]
		if (passed.queue.covers(r.queue) || j.queue != "" && passed.queue.Match(j.queue)) && passed.kind.covers(r.kind) {
			return true
		}
	}
	return false
}

// matches reports whether some, and whether all, jobs of this kind match the rule r.
func (j seenJob) matches(r *ackRule) (possible, certain bool) {
	if j.queue != "" {
		possible = r.queue.Match(j.queue)
		certain = possible
	} else {
		possible, certain = r.queue.overlaps(j.rule.queue), r.queue.covers(j.rule.queue)
	}
	for _, c := range r.kind {
		if !possible {
			break
		}
		some, all := j.meets(c)
		possible, certain = some, certain && all
	}
	return possible, certain
}

// meets reports whether some, and whether all, jobs of this kind meet a condition.
func (j seenJob) meets(c condition) (possible, certain bool) {
	t, known := trait{text: j.queue}, c.source.kind == sourceQueue && j.queue != ""
	if i := slices.IndexFunc(j.traits[:], func(t trait) bool { return t.source == c.source.raw }); i >= 0 {
		t, known = j.traits[i], true
	}
	if known {
		met := !t.absent && slices.ContainsFunc(c.patterns, func(g Glob) bool { return g.Match(t.text) })
		return met, met
	}
	for _, own := range j.rule.kind {
		if own.source.raw == c.source.raw {
			overlaps := func(g Glob) bool { return slices.ContainsFunc(c.patterns, g.overlaps) }
			return slices.ContainsFunc(own.patterns, overlaps), kindOfJob{c}.covers(j.rule.kind)
		}
	}
	return true, false
}

// under returns the job as the rule r would see it, and reports whether r finds the same key. r may
// be nil. The other components count if r reads them from the job, because a job that lacks any of
// them has no lease either.
func (j seenJob) under(r *ackRule) (moved seenJob, same bool) {
	if r == nil || r.identity == nil {
		return j, false
	}
	moved = j
	moved.rule = r
	if j.keyless {
		return moved, reflect.DeepEqual(r.identity, j.rule.identity)
	}
	for i, c := range r.identity {
		moved.readings[i], same = c.repeats(j.rule.identity[i], j.readings[i])
		if !same && (i == keyIndex || c.sources() != nil) {
			return j, false
		}
	}
	return moved, true
}

// repeats reports whether c finds the value that the component before found in a job, and how.
func (c component) repeats(before component, was reading) (reading, bool) {
	for n, t := range c.templates {
		if used := before.templates[was.alternative]; t.readsLike(used) {
			converts := !was.converted || t.convertsText() == used.convertsText()
			if !converts || was.positional && !c.byPosition {
				break
			}
			was.alternative = n
			return was, true
		}
		// An alternative that comes first must have no value. The two alternatives of "key" exclude
		// each other, because the body is either an object or an array.
		if c.key == "" && !slices.ContainsFunc(before.templates[:was.alternative], t.readsLike) {
			break
		}
	}
	return reading{}, false
}

// readsLike reports whether two templates are equal except for "any:", which doesn't change a value
// that is already a valid component.
func (t Template) readsLike(other Template) bool {
	return slices.EqualFunc(t.parts, other.parts, func(a, b part) bool {
		return a.literal == b.literal && a.hashed == b.hashed && reflect.DeepEqual(a.source, b.source)
	})
}

func (t Template) convertsText() bool {
	return slices.ContainsFunc(t.parts, func(p part) bool { return p.anyText })
}

// describeChange says how the rule r, which may be nil, changes the job's key. certain is set if
// all jobs of this kind reach r.
func (j seenJob) describeChange(r *ackRule, certain bool) string {
	to := "no key, because no rule matches"
	switch {
	case r == nil:
	case r.identity == nil:
		to = "`fence: off` in " + r.at
	default:
		to = r.describeKey()
	}
	line := fmt.Sprintf("queue %q: from %s to %s", cmp.Or(j.queue, j.rule.queue.raw), j.rule.describeKey(), to)
	if !certain {
		line += " (the sidecar can't tell how many of the jobs this affects)"
	}
	return line
}

// describeKey shows the fields with which the rule reads an identity from a job, and its location.
func (r *ackRule) describeKey() string {
	if key := r.identity[keyIndex].key; key != "" {
		return fmt.Sprintf("`%s: %s` in %s", keyField, key, r.at)
	}
	var fields []string
	for i, c := range r.identity {
		if i == keyIndex || c.sources() != nil {
			var alternatives []string
			for _, t := range c.templates {
				alternatives = append(alternatives, strconv.Quote(t.written()))
			}
			list := strings.Join(alternatives, ", ")
			fields = append(fields, componentNames[i]+": "+ifElse(len(alternatives) > 1, "["+list+"]", list))
		}
	}
	return fmt.Sprintf("`identity: {%s}` in %s", strings.Join(fields, ", "), r.at)
}

// written returns the template in the syntax of a policy file.
func (t Template) written() string {
	var text strings.Builder
	for _, p := range t.parts {
		text.WriteString(strings.NewReplacer("{", "{{", "}", "}}").Replace(p.literal))
		if p.source != nil {
			text.WriteString("{" + ifElse(p.hashed, "sha256:", "") + ifElse(p.anyText, "any:", "") + p.source.raw + "}")
		}
	}
	return text.String()
}
