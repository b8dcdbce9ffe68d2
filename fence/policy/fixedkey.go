package policy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// identityRule is a common view of a job rule or write rule that has an identity.
type identityRule struct {
	at       string
	identity *identityTemplate
	acquires bool
	adopts   bool
}

func (p *Policy) identityRules() (rules []identityRule) {
	for _, r := range p.couch.rules {
		rules = append(rules, identityRule{r.at, r.identity, r.onWrite, r.borrowed != nil})
	}
	for _, r := range p.rabbit.rules {
		rules = append(rules, identityRule{r.at, r.identity, r.onWrite, r.borrowed != nil})
	}
	for _, r := range p.rabbit.acks {
		rules = append(rules, identityRule{r.at, r.identity, r.onDelivery, r.messageLease != nil})
	}
	return slices.DeleteFunc(rules, func(r identityRule) bool { return r.identity == nil })
}

// MismatchWith checks the rules against fixed, the canonical identity of a fixed key (a lease that
// the sidecar holds for as long as its worker runs). There is a mismatch if no rule can produce
// that identity, or if a rule uses the same key but differs in another component. A policy without
// identities never mismatches.
//
// The result names one mismatching rule and the components that differ. It is empty if there is no
// mismatch.
func (p *Policy) MismatchWith(fixed leaseclient.Identity) string {
	if p == nil {
		return ""
	}
	rules := p.identityRules()
	var others, nearMisses []string
	for _, r := range rules {
		differences := r.identity.differences(fixed)
		if differences == nil {
			continue
		}
		reason := r.at + ": " + strings.Join(differences, "; ")
		key, _ := r.identity[keyIndex].constant()
		if leaseclient.ComponentOf(key) == fixed.TargetID && !r.acquires && !r.adopts {
			nearMisses = append(nearMisses, reason)
		} else {
			others = append(others, reason)
		}
	}
	switch {
	case nearMisses != nil:
		return nearMisses[0]
	case others != nil && len(others) == len(rules):
		return others[0]
	}
	return ""
}

// differences describes each component of t that can never equal the same component of the fixed
// key's identity.
func (t *identityTemplate) differences(fixed leaseclient.Identity) (list []string) {
	for i, want := range componentsOf(&fixed) {
		if t[i].atWorker || slices.ContainsFunc(t[i].templates, func(t Template) bool { return t.mayProduce(*want) }) {
			continue
		}
		if text, ok := t[i].constant(); ok {
			list = append(list, fmt.Sprintf("%s is %q in the rule, but %q in the fixed key's identity", componentNames[i], text, *want))
		} else {
			list = append(list, fmt.Sprintf("the rule's %s can never equal %q, the value in the fixed key's identity",
				componentNames[i], *want))
		}
	}
	return list
}

// hashedText matches the hash suffix that [leaseclient.ComponentOf] appends when its input isn't a
// valid component.
var hashedText = regexp.MustCompile(`[0-9a-f]{32}$`)

// mayProduce reports whether the template could render as the canonical component want, given
// suitable source values.
func (t Template) mayProduce(want string) bool {
	if text, ok := t.Literal(); ok {
		return leaseclient.ComponentOf(text) == want
	}
	var pattern strings.Builder
	for _, p := range t.parts {
		switch {
		case p.source == nil:
			pattern.WriteString(regexp.QuoteMeta(strings.TrimSpace(p.literal)))
		case p.hashed:
			pattern.WriteString("[0-9a-f]{64}")
		case p.anyText && hashedText.MatchString(want):
			return true
		default:
			pattern.WriteString(".*")
		}
	}
	matches, err := regexp.MatchString("(?i)^"+pattern.String()+"$", want)
	return matches || err != nil
}
