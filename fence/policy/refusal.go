package policy

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// Refusal selects how the sidecar reports a refused publish on a channel that uses publisher
// confirms.
type Refusal uint8

const (
	// RefusalAuto chooses between RefusalReturn and RefusalNack based on the client library name in
	// the AMQP handshake.
	RefusalAuto Refusal = iota
	// RefusalReturn sends basic.return with the reason, followed by basic.nack.
	RefusalReturn
	// RefusalNack sends only basic.nack.
	RefusalNack
)

// Refusal returns the policy's rabbit.refusal setting.
func (p *Policy) Refusal() Refusal {
	if p == nil {
		return RefusalAuto
	}
	return p.rabbit.refusal
}

// refusal parses rabbit.refusal. n is nil if the file omits the field.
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
