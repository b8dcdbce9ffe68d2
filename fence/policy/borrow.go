package policy

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// Borrows reports whether a write names a lease of StarIntel. The write gets that lease or none.
func (d Decision) Borrows() bool { return d.OnWrite && d.MessageLease != MessageLease{} }

// borrow returns the decision about a write that may name a lease of StarIntel.
func (t *messageLeaseTemplate) borrow(d Decision, get lookup) Decision {
	if d.MessageLease = t.read(get); d.MessageLease != (MessageLease{}) {
		d.OnWrite = true
	}
	return d
}

// sent returns the write without a stored document. A former holder that deletes or copies a document must not get
// the lease which its successor has written into that document.
func (w DocumentWrite) sent() DocumentWrite {
	w.Doc = w.Sent
	return w
}

// borrowedLease parses the key adopt of a rule for writes.
func (p *parser) borrowedLease(n *yaml.Node, at string, identity *identityTemplate, where side) *messageLeaseTemplate {
	if n != nil && (identity == nil || slices.ContainsFunc(identity[:], func(c component) bool { return c.atWorker })) {
		p.problem(n, at, "needs a key without %s", atWorkerSource)
	}
	return p.messageLease(n, at, where)
}

// RulesWithAdopt returns the places of the rules that have the key adopt, such as "rabbit.acks[0]".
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
