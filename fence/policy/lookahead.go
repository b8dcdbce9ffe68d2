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
	// DefaultLookPast is the [Decision.LookPast] of a rule that doesn't set look_past. Held jobs are
	// out of reach for other replicas, and a quorum queue counts their requeues, so holding a longer
	// backlog needs the operator's consent.
	DefaultLookPast = 1_000
	// maxLookPast is the largest allowed value of look_past. A global prefetch has 16 bits.
	maxLookPast = 50_000
)

// fetchLimits parses a job rule's look_ahead and look_past fields. A rule that lowers look_ahead has
// chosen to hold few jobs, so its look_past defaults to zero.
func (p *parser) fetchLimits(m map[string]*yaml.Node, at string, onDelivery bool) (lookAhead, lookPast int) {
	lookAhead = DefaultLookAhead
	if n := m["look_ahead"]; n != nil {
		lookAhead = p.jobCount(n, at+".look_ahead", maxLookAhead, onDelivery)
	}
	if n := m["look_past"]; n != nil {
		lookPast = p.jobCount(n, at+".look_past", maxLookPast, onDelivery)
	} else if lookAhead >= DefaultLookAhead {
		lookPast = DefaultLookPast
	}
	return lookAhead, lookPast
}

// jobCount parses a limit on the number of jobs that the sidecar holds.
func (p *parser) jobCount(n *yaml.Node, at string, most int, onDelivery bool) int {
	jobs, err := strconv.Atoi(n.Value)
	switch {
	case err != nil || jobs < 0 || jobs > most:
		p.problem(n, at, "must be a whole number of jobs from 0 to %d", most)
	case !onDelivery:
		p.problem(n, at, "can only be used in a rule with acquire: %s", acquireOnDelivery)
	}
	return jobs
}
