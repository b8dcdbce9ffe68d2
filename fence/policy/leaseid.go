package policy

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// unnamedKey is the name of the write rule field that can require every write to send its lease ID
// ("unnamed: deny").
const unnamedKey = "unnamed"

// locatedNode is a YAML node together with its path in the policy file.
type locatedNode struct {
	node *yaml.Node
	at   string
}

// requiresLeaseID parses the "unnamed" field of a write rule, and reports whether it is a valid
// "deny". n is the lease that the rule requires.
func (p *parser) requiresLeaseID(m map[string]*yaml.Node, at string, n leaseRequirement, where side) bool {
	v := m[unnamedKey]
	if v == nil {
		return false
	}
	at = join(at, unnamedKey)
	s, ok := p.word(v, at)
	switch {
	case !ok:
	case s != "allow" && s != "deny":
		p.problem(v, at, "must be allow or deny")
	case m["fence"] != nil:
		p.problem(v, at, "can't be used with fence: off, which allows every write, with or without a lease ID")
	case s == "allow":
	case where == rabbitSide && n.passUnidentified && n.usesJobAtWorker():
		p.problem(v, at, "can't be deny in a rule that combines in_hand with unidentified: pass, "+
			"because that lets messages without a lease ID through unfenced while the worker has no job")
	default:
		p.leaseIDRequiredAt, p.policy.requiresLeaseIDs = append(p.leaseIDRequiredAt, locatedNode{v, at}), true
		return true
	}
	return false
}

// checkLeaseIDRules reports an error for each "unnamed: deny" in a file that also has
// "unleased_writes: pass", which would let writes without a lease ID through unfenced.
func (p *parser) checkLeaseIDRules() {
	if !p.policy.PassesUnleased() {
		return
	}
	for _, line := range p.leaseIDRequiredAt {
		p.problem(line.node, line.at, "can't be deny together with %s: pass, which lets writes without a lease ID through unfenced; "+
			"remove that setting, and add rules with fence: off for the writes of jobs that run without a lease", unleasedKey)
	}
}

// RequiresLeaseIDs reports whether any rule has "unnamed: deny".
func (p *Policy) RequiresLeaseIDs() bool { return p != nil && p.requiresLeaseIDs }

// leaseIDRequiredBy returns the location of the first rule with "unnamed: deny" that applies to one
// of the message's routing keys, or "" if there is none.
func (p *Policy) leaseIDRequiredBy(m Publish) string {
	if r := p.rabbitRuleOf(m.Exchange, m.RoutingKey); r != nil && r.requiresLeaseID {
		return r.at
	}
	for _, key := range m.MoreKeys {
		if r := p.rabbitRuleOf(m.Exchange, key); r != nil && r.requiresLeaseID {
			return r.at
		}
	}
	return ""
}

// rabbitRuleOf returns the first entry of rabbit.rules that matches the exchange and routing key,
// or nil.
func (p *Policy) rabbitRuleOf(exchange, key string) *rabbitRule {
	i := slices.IndexFunc(p.rabbit.rules, func(r rabbitRule) bool { return r.exchange.Match(exchange) && r.routingKey.Match(key) })
	if i < 0 {
		return nil
	}
	return &p.rabbit.rules[i]
}

// Unfenced reports whether a write passes without a lease.
func (d Decision) Unfenced() bool { return d.Verdict == Off || d.Verdict == Pass }

// LacksLeaseID reports whether the write was sent without a lease ID. leaseID is the value of its
// lease ID header. A write needs no header if its content carries the ID of an externally acquired
// lease; see [Decision.Borrows].
func (d Decision) LacksLeaseID(leaseID string) bool { return leaseID == "" && !d.Borrows() }

// LacksRequiredLeaseID reports whether the write must be refused because it has no lease ID and its
// rule has "unnamed: deny".
func (d Decision) LacksRequiredLeaseID(leaseID string) bool {
	return d.LeaseIDRequiredBy != "" && d.LacksLeaseID(leaseID)
}
