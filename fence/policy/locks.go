package policy

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// Pattern is an identity in which an empty component stands for any value.
type Pattern leaseclient.Identity

// Fits reports whether an identity has every component of the pattern.
func (p Pattern) Fits(id leaseclient.Identity) bool {
	return Decision{known: leaseclient.Identity(p)}.Fits(id)
}

// Or fills the empty components with those of another pattern.
func (p Pattern) Or(other Pattern) Pattern {
	from := other.components()
	for i, c := range p.components() {
		*c = cmp.Or(*c, *from[i])
	}
	return p
}

// Canonical maps each component as [leaseclient.ComponentOf] does.
func (p Pattern) Canonical() Pattern {
	for _, c := range p.components() {
		*c = leaseclient.ComponentOf(*c)
	}
	return p
}

// Identity returns the one identity that fits a pattern without an empty component.
func (p Pattern) Identity() (leaseclient.Identity, bool) {
	all := p.components()
	return leaseclient.Identity(p), !slices.ContainsFunc(all[:], func(c *string) bool { return *c == "" })
}

func (p *Pattern) components() [7]*string { return componentsOf((*leaseclient.Identity)(p)) }

// Locks returns the identities that the rules make of a target, spelled as in a job or a document. A component stays empty if
// the rule reads it from the job or the write.
func (p *Policy) Locks(key string) []Pattern {
	if p == nil {
		return nil
	}
	var out []Pattern
	for _, r := range p.rabbit.acks {
		out = r.identity.appendLocks(out, key, sourceQueue, r.queue)
	}
	for _, r := range p.couch.rules {
		out = r.identity.appendLocks(out, key, sourceDatabase, r.database)
	}
	for _, r := range p.rabbit.rules {
		out = r.identity.appendLocks(out, key, sourceExchange, r.exchange)
	}
	return out
}

// appendLocks adds the patterns of one rule. The rule selects by the source place, with the pattern name.
func (t *identityTemplate) appendLocks(out []Pattern, target string, place sourceKind, name Glob) []Pattern {
	if t == nil {
		return out
	}
	render := func(template Template, unknown string) string {
		text, _, _ := template.render(lookup(func(s source) (string, error) {
			if text, whole := name.literal(); whole && s.kind == place {
				return text, nil
			}
			return unknown, nil
		}).notEmpty)
		return leaseclient.ComponentOf(text)
	}
	var lock Pattern
	for i, c := range lock.components() {
		if len(t[i].templates) > 0 {
			*c = render(t[i].templates[0], "")
		}
	}
	// The operator may also have copied the finished component from a status or a log.
	targets := []string{leaseclient.ComponentOf(leaseclient.ExpandTarget(target))}
	for _, template := range t[keyIndex].templates {
		if render(template, "") == "" {
			targets = append(targets, render(template, target))
		}
	}
	for _, lock.TargetID = range targets {
		if lock.TargetID != "" && !slices.Contains(out, lock) {
			out = append(out, lock)
		}
	}
	return out
}

// Common returns the components on which all rules agree, and the defaults for the others. The result has no target.
func (p *Policy) Common() Pattern {
	if p == nil {
		return Pattern{}
	}
	var common Pattern
	for n, l := range p.Locks("any") {
		if n == 0 {
			common = l
		}
		for i, c := range common.components() {
			if *c != *l.components()[i] {
				*c = ""
			}
		}
	}
	common.TargetID = ""
	return common.Or(Pattern(p.defaults))
}

// FencesExchange reports whether a message to an exchange can need a lease.
func (p *Policy) FencesExchange(name string) bool {
	return p == nil || slices.ContainsFunc(p.rabbit.rules, func(r rabbitRule) bool { return !r.off() && r.exchange.Match(name) })
}
