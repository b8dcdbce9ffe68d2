package policy

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// Borrows reports whether the write carries the ID of a lease held by StarIntel, an external system
// that acquires leases for its workers. Such a write is checked against that lease only, and the
// sidecar never substitutes another lease.
func (d Decision) Borrows() bool { return d.OnWrite && d.MessageLease != MessageLease{} }

// borrow adds the StarIntel lease that a write carries, if any, to the decision d.
func (t *messageLeaseTemplate) borrow(d Decision, get lookup) Decision {
	if d.MessageLease = t.read(get); d.MessageLease != (MessageLease{}) {
		d.OnWrite = true
	}
	return d
}

// sent returns a copy of w in which rules see only the document in the worker's request, not the
// stored document. The stored document may contain the ID of the current lease. If rules could read
// that ID, a former lease holder could delete or copy the document under its successor's lease.
func (w DocumentWrite) sent() DocumentWrite {
	w.Doc = w.Sent
	return w
}

// borrowedLease parses the "adopt" field of a write rule.
func (p *parser) borrowedLease(n *yaml.Node, at string, identity *identityTemplate, where side) *messageLeaseTemplate {
	if n != nil && (identity == nil || slices.ContainsFunc(identity[:], func(c component) bool { return c.atWorker })) {
		p.problem(n, at, "can only be used in a rule with a key, or with an identity that doesn't use %s", atWorkerSource)
	}
	return p.messageLease(n, at, where)
}

// RulesWithAdopt returns the locations of the rules that have an "adopt" field, such as
// "rabbit.acks[0]".
func (p *Policy) RulesWithAdopt() (places []string) {
	if p == nil {
		return nil
	}
	for _, r := range p.identityRules() {
		if r.adopts {
			places = append(places, r.at)
		}
	}
	return places
}
