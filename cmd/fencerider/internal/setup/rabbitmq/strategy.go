package rabbitmq

import (
	"encoding/json"
	"maps"
	"slices"
)

// By default, RabbitMQ does not retry the move of a rejected job to the dead-letter queue, so it
// loses the job if that queue is electing a leader. A quorum queue retries with
// "dead-letter-strategy: at-least-once", but only together with "overflow: reject-publish".
//
// This package never sets overflow. If the queue later got a length limit, RabbitMQ would drop the
// new jobs of publishers without confirms, whereas by default it dead-letters the oldest jobs.

const strategyKey = "dead-letter-strategy"

// classicPolicyName names the policy that applies if a quorum queue is redeclared as a classic
// queue. A classic queue ignores a whole policy that has strategyKey, including its dead-letter
// exchange.
func classicPolicyName(queue string) string { return "fencerider-classic." + queue }

// setJobsPolicy sets the policy of a job queue, with at-least-once dead-lettering where that is
// safe. keys are those of the user's policy, and the dead-letter exchange.
func (p *plan) setJobsPolicy(queue string, keys table) error {
	priority, err := p.priorityFor(queue)
	if err != nil {
		return err
	}
	// A check accepts either strategy, so that `cancel` keeps working after an upgrade.
	atLeastOnce := !p.isCheck && p.permitsAtLeastOnce(queue, keys)
	if _, hasClassic := p.policyNamed(classicPolicyName(queue)); atLeastOnce || hasClassic {
		classic := maps.Clone(keys)
		unsupported := p.policies().unsupportedKeys("classic")
		maps.DeleteFunc(classic, func(key string, _ json.RawMessage) bool { return slices.Contains(unsupported, key) })
		p.putPolicy(queue, policy{Name: classicPolicyName(queue), ApplyTo: "classic_queues", Priority: priority, Keys: classic})
		priority++
	}
	if atLeastOnce {
		keys[strategyKey] = []byte(`"at-least-once"`)
	}
	p.putPolicy(queue, policy{Name: ourPolicyName(queue), ApplyTo: "queues", Priority: priority, Keys: keys})
	return nil
}

// permitsAtLeastOnce reports whether a queue is a quorum queue that already rejects publishes when
// it is full. For other quorum queues, it adds a line that says how to opt in.
func (p *plan) permitsAtLeastOnce(name string, keys table) bool {
	queue, exists := p.lookUp(p.existing.Queues, name)
	policies := p.policies()
	major, minor := policies.majorMinor()
	hasPoliciesByType := major != 3 || minor >= 12
	hasOwnStrategy := keys[strategyKey] != nil || queue.Arguments["x-"+strategyKey] != nil
	if !exists || typeOf(queue) != "quorum" || !hasPoliciesByType || hasOwnStrategy {
		return false
	}

	// For the overflow of a quorum queue, a policy overrides the argument.
	overflow := queue.Arguments["x-overflow"]
	operators, _ := policies.candidatesFor(policies.operators, name, "quorum").only()
	for _, from := range []table{keys, operators.Keys} {
		if from["overflow"] != nil {
			overflow = from["overflow"]
		}
	}
	if string(overflow) != `"reject-publish"` {
		p.logf("queue %s: a job that is rejected while a node of a cluster stops can be lost; see docs/dead-letters.md#on-a-cluster", name)
		return false
	}
	return true
}

// isForOtherType reports whether a queue has both policies, and does not depend on the named one. A
// classic queue falls back to the policy for classic queues, and a quorum queue never uses that.
func (p *plan) isForOtherType(queue, policyName string) bool {
	declared, _ := p.lookUp(p.existing.Queues, queue)
	_, hasClassic := p.policyNamed(classicPolicyName(queue))
	return hasClassic && (typeOf(declared) == "classic") != (policyName == classicPolicyName(queue))
}
