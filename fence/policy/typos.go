package policy

import (
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
)

// hashSet is a fixed-size, approximate set of strings. A hash collision can occasionally cause a
// false positive, so it must only be used for hints and warnings.
type hashSet [4096]atomic.Bool

func (m *hashSet) slot(s string) *atomic.Bool {
	return &m[crc32.ChecksumIEEE([]byte(s))%uint32(len(m))]
}

// locatedRequirement is the lease requirement of a job rule or write rule, together with the rule's
// location in the policy file.
type locatedRequirement struct {
	at string
	leaseRequirement
}

// fencingRules returns the rules that require a lease and whose location begins with prefix, such
// as "couch.rules".
func (p *Policy) fencingRules(prefix string) []locatedRequirement {
	var all []locatedRequirement
	for _, r := range p.rabbit.acks {
		all = append(all, locatedRequirement{r.at, leaseRequirement{identity: r.identity}})
	}
	for _, r := range p.rabbit.rules {
		all = append(all, locatedRequirement{r.at, r.leaseRequirement})
	}
	for _, r := range p.couch.rules {
		all = append(all, locatedRequirement{r.at, r.leaseRequirement})
	}
	return slices.DeleteFunc(all, func(r locatedRequirement) bool { return r.off() || !strings.HasPrefix(r.at, prefix) })
}

// maxSuspects is the maximum number of rules or sources that one hint lists.
const maxSuspects = 3

// neverMatched lists the [Policy.fencingRules] under prefix that have never found a key, and may
// therefore contain a typo. The list is formatted for a hint, and is "" if there are no such rules.
func (p *Policy) neverMatched(prefix string) string {
	var places []string
	for _, r := range p.fencingRules(prefix) {
		if !p.matched.slot(r.at).Load() {
			places = append(places, r.at)
		}
	}
	if len(places) > maxSuspects {
		places = append(places[:maxSuspects], "a later rule")
	}
	return strings.Join(places, " or ")
}

// fitsNoJob reports whether a write rule can never produce the identity of a job, because the
// constant text in its identity differs from that of every job rule.
func (p *Policy) fitsNoJob(rule string) bool {
	for _, write := range p.fencingRules(rule) {
		for _, job := range p.fencingRules(jobRules) {
			if write.identity == nil || slices.EqualFunc(write.identity[:], job.identity[:], component.mayEqual) {
				return false
			}
		}
	}
	return true
}

// mayEqual reports whether two components could have the same value, judging only by the constant
// text in their templates.
func (c component) mayEqual(other component) bool {
	for _, mine := range c.templates {
		for _, theirs := range other.templates {
			a, b := mine.constantText(), theirs.constantText()
			if a == "" || b == "" || strings.EqualFold(a, b) {
				return true
			}
		}
	}
	return c.atWorker
}

// constantText returns the template's literal parts, concatenated.
func (t Template) constantText() string {
	var text strings.Builder
	for _, p := range t.parts {
		text.WriteString(p.literal)
	}
	return text.String()
}
