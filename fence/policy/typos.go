package policy

import (
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
)

// hashSet is a set of texts with a fixed size. Two texts rarely share a mark, so only advice and warnings depend on it.
type hashSet [4096]atomic.Bool

func (m *hashSet) slot(s string) *atomic.Bool {
	return &m[crc32.ChecksumIEEE([]byte(s))%uint32(len(m))]
}

// locatedRequirement is what a rule of any list requires, with the rule's place in the file.
type locatedRequirement struct {
	at string
	leaseRequirement
}

// fencingRules returns the rules that require a lease, and whose place begins with a prefix.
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

// maxSuspects bounds the rules that one hint names.
const maxSuspects = 3

// neverMatched names those of [Policy.fencingRules] that may be misspelt; empty for none.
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

// fitsNoJob reports whether the identity of a rule about writes has other constants than that of each rule about jobs.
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

// mayEqual reports whether two components have templates whose constant texts do not contradict each other.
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

// constantText returns a template without its sources.
func (t Template) constantText() string {
	var text strings.Builder
	for _, p := range t.parts {
		text.WriteString(p.literal)
	}
	return text.String()
}
