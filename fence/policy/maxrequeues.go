package policy

import (
	"fmt"
	"strconv"

	"go.yaml.in/yaml/v3"
)

// maxRequeuesLimit is the largest allowed value of max_requeues.
const maxRequeuesLimit = 1000

// retryLimitAliases are names that other job systems use for a retry limit. The parser suggests
// max_requeues when a rule uses one of them.
var retryLimitAliases = []string{"max_retries", "max_attempts", "max_tries", "retries", "attempts", "delivery_limit"}

// maxRequeues parses a job rule's max_requeues field. n is nil if the rule omits the field.
// ownLease is set if the sidecar acquires a separate lease for each job, which max_requeues
// requires.
func (p *parser) maxRequeues(n *yaml.Node, at string, ownLease bool) int {
	if n == nil {
		return 0
	}
	times, err := strconv.Atoi(n.Value)
	switch {
	case err != nil || times < 1 || times > maxRequeuesLimit:
		p.problem(n, at, "must be a whole number from 1 to %d; omit the field to allow unlimited requeues", maxRequeuesLimit)
	case !ownLease:
		p.problem(n, at, "can only be used in a rule with acquire: %s and per_target: one", acquireOnDelivery)
	}
	return times
}

// HasMaxRequeues reports whether any kind of job in a queue has max_requeues.
func (p *Policy) HasMaxRequeues(queue string) bool {
	return p.ackRuleOf(queue, func(r *ackRule) bool { return r.maxRequeues > 0 }) != nil
}

// RulesWithMaxRequeues returns the location and queue pattern of each rule that sets max_requeues,
// for display.
func (p *Policy) RulesWithMaxRequeues() (rules []string) {
	if p == nil {
		return nil
	}
	for _, r := range p.rabbit.acks {
		if r.maxRequeues > 0 {
			rules = append(rules, fmt.Sprintf("%s (queue %q)", r.at, r.queue))
		}
	}
	return rules
}

// DeadLetterExchangeWarning reminds operators that a queue with max_requeues needs a dead-letter
// exchange.
const DeadLetterExchangeWarning = "a job that exceeds max_requeues is rejected, and RabbitMQ deletes it " +
	"unless its queue has a dead-letter exchange"
