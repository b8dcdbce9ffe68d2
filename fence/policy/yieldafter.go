package policy

import (
	"time"

	"go.yaml.in/yaml/v3"
)

// The allowed range of a job rule's yield_after field.
const (
	minYieldAfter = time.Second
	maxYieldAfter = 24 * time.Hour
)

// yieldAfter parses a job rule's yield_after field. n is nil if the rule omits the field. The value
// "off" disables the default that the "key" shorthand implies.
func (p *parser) yieldAfter(n *yaml.Node, at string, onDelivery bool) time.Duration {
	if n == nil {
		return 0
	}
	if keyword(n.Value) == "off" {
		return 0
	}
	after, err := time.ParseDuration(n.Value)
	switch {
	case err != nil || after < minYieldAfter || after > maxYieldAfter:
		p.problem(n, at, "must be off or a duration from 1s to 24h, such as 90s or 10m")
	case !onDelivery:
		p.problem(n, at, "can only be used in a rule with acquire: %s", acquireOnDelivery)
	}
	return after
}
