package policy

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// Refusal is the form in which a publish on a channel with confirms is refused.
type Refusal uint8

const (
	// RefusalAuto chooses the form by the name that the client gives in the handshake.
	RefusalAuto Refusal = iota
	// RefusalReturn is basic.return with the reason, then basic.nack.
	RefusalReturn
	// RefusalNack is basic.nack alone.
	RefusalNack
)

// Refusal returns the form of refusals that the policy asks for.
func (p *Policy) Refusal() Refusal {
	if p == nil {
		return RefusalAuto
	}
	return p.rabbit.refusal
}

// refusal reads rabbit.refusal.
func (p *parser) refusal(n *yaml.Node) Refusal {
	if n == nil {
		return RefusalAuto
	}
	i := slices.Index([]string{RefusalAuto: "auto", RefusalReturn: "return", RefusalNack: "nack"}, keyword(n.Value))
	if i < 0 {
		p.problem(n, "rabbit.refusal", "must be auto, return or nack")
		return RefusalAuto
	}
	return Refusal(i)
}
