package policy

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// Pattern is a partial identity, in which an empty component matches any value.
type Pattern leaseclient.Identity

// Fits reports whether id matches every non-empty component of the pattern.
func (p Pattern) Fits(id leaseclient.Identity) bool {
	return Decision{known: leaseclient.Identity(p)}.Fits(id)
}

// Or returns a copy of p whose empty components are filled in from other.
func (p Pattern) Or(other Pattern) Pattern {
	from := other.components()
	for i, c := range p.components() {
		*c = cmp.Or(*c, *from[i])
	}
	return p
}

// Canonical returns a copy of p with [leaseclient.ComponentOf] applied to each component.
func (p Pattern) Canonical() Pattern {
	for _, c := range p.components() {
		*c = leaseclient.ComponentOf(*c)
	}
	return p
}

// Identity converts the pattern to an identity. It reports false if any component is empty.
func (p Pattern) Identity() (leaseclient.Identity, bool) {
	all := p.components()
	return leaseclient.Identity(p), !slices.ContainsFunc(all[:], func(c *string) bool { return *c == "" })
}

func (p *Pattern) components() [7]*string { return componentsOf((*leaseclient.Identity)(p)) }

// Locks returns the identities that the policy's rules could build for key, which is given as it
// appears in a job or document. Other components that a rule reads from the job or write are
// unknown, and are left empty.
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

// appendLocks appends the identity patterns that one rule produces for a given key. name is the
// rule's queue, database or exchange pattern, and place says which of the three it is. If name has
// no wildcards, it supplies the value of the matching placeholder, such as {queue}.
func (t *identityTemplate) appendLocks(out []Pattern, key string, place sourceKind, name Glob) []Pattern {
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
	// Also try the key as given, since the operator may have copied an already rendered key from
	// the status or a log.
	keys := []string{leaseclient.ComponentOf(leaseclient.ExpandTarget(key))}
	for _, template := range t[keyIndex].templates {
		if render(template, "") == "" {
			keys = append(keys, render(template, key))
		}
	}
	for _, lock.TargetID = range keys {
		if lock.TargetID != "" && !slices.Contains(out, lock) {
			out = append(out, lock)
		}
	}
	return out
}

// Common returns the identity components on which all rules agree, and the policy's defaults for
// the rest. The key is left out, unless the defaults set one.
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

// FencesExchange reports whether any message published to the named exchange may need a lease.
func (p *Policy) FencesExchange(name string) bool {
	return p == nil || slices.ContainsFunc(p.rabbit.rules, func(r rabbitRule) bool { return !r.off() && r.exchange.Match(name) })
}
