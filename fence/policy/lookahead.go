package policy

import (
	"strconv"

	"go.yaml.in/yaml/v3"
)

const (
	// DefaultLookAhead is the [Decision.LookAhead] of a rule that doesn't set look_ahead. A quorum
	// queue preserves the order of up to this many requeued messages.
	DefaultLookAhead = 32
	// maxLookAhead is the largest allowed value of look_ahead.
	maxLookAhead = 1000
)

// lookAhead parses a job rule's look_ahead field. n is nil if the rule omits the field.
func (p *parser) lookAhead(n *yaml.Node, at string, onDelivery bool) int {
	if n == nil {
		return DefaultLookAhead
	}
	jobs, err := strconv.Atoi(n.Value)
	switch {
	case err != nil || jobs < 0 || jobs > maxLookAhead:
		p.problem(n, at, "must be a whole number of jobs from 0 to %d", maxLookAhead)
	case !onDelivery:
		p.problem(n, at, "can only be used in a rule with acquire: %s", acquireOnDelivery)
	}
	return jobs
}
