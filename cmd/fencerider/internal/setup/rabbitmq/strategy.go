package rabbitmq

import (
	"encoding/json"
	"maps"
	"slices"
)

// By default, RabbitMQ makes only one attempt to move a rejected job to the dead-letter queue, so
// the job is lost if that queue is electing a leader. A quorum queue retries the move if it has
// both "dead-letter-strategy: at-least-once" and "overflow: reject-publish".
//
// This package never sets overflow itself. If the queue were later given a length limit,
// reject-publish would silently drop new jobs from publishers that don't use confirms, whereas the
// default behavior dead-letters the oldest jobs.

const strategyKey = "dead-letter-strategy"

// classicPolicyName returns the name of the fallback policy that applies if a quorum job queue is
// redeclared as a classic queue. A classic queue ignores any policy that contains
// dead-letter-strategy, so without the fallback it would lose its dead-letter exchange.
func classicPolicyName(queue string) string { return "fencerider-classic." + queue }

// setJobsPolicy plans the policy for a job queue, and enables at-least-once dead-lettering if that
// is safe. keys contains the keys copied from the user's policy, plus the dead-letter exchange.
func (p *plan) setJobsPolicy(queue string, keys table) error {
	priority, err := p.priorityFor(queue)
	if err != nil {
		return err
	}
	// When only checking the configuration, don't require at-least-once, so that `fencerider
	// cancel` still accepts policies written by older releases.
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

// permitsAtLeastOnce reports whether at-least-once dead-lettering can be enabled for a queue: it
// must be a quorum queue on RabbitMQ 3.12 or later, with "overflow: reject-publish" and no
// dead-letter strategy of its own. If only the overflow setting is missing, it adds a notice to the
// plan's output.
func (p *plan) permitsAtLeastOnce(name string, keys table) bool {
	queue, exists := p.lookUp(p.existing.Queues, name)
	policies := p.policies()
	major, minor := policies.majorMinor()
	hasPoliciesByType := major != 3 || minor >= 12
	hasOwnStrategy := keys[strategyKey] != nil || queue.Arguments["x-"+strategyKey] != nil
	if !exists || typeOf(queue) != "quorum" || !hasPoliciesByType || hasOwnStrategy {
		return false
	}

	// On a quorum queue, the overflow setting in a policy takes precedence over the x-overflow
	// argument.
	overflow := queue.Arguments["x-overflow"]
	operators, _ := policies.candidatesFor(policies.operators, name, "quorum").only()
	for _, from := range []table{keys, operators.Keys} {
		if from["overflow"] != nil {
			overflow = from["overflow"]
		}
	}
	if string(overflow) != `"reject-publish"` {
		p.logf("queue %s: on a RabbitMQ cluster, a job that is rejected while a node is stopping can be lost; "+
			"see docs/dead-letter-queues.md#avoid-losing-jobs-on-a-cluster", name)
		return false
	}
	return true
}

// isForOtherType reports whether the named policy is irrelevant to a queue because of the queue's
// type. When both of our policies exist, a classic queue relies only on the classic fallback
// policy, and a quorum queue only on the main policy.
func (p *plan) isForOtherType(queue, policyName string) bool {
	declared, _ := p.lookUp(p.existing.Queues, queue)
	_, hasClassic := p.policyNamed(classicPolicyName(queue))
	return hasClassic && (typeOf(declared) == "classic") != (policyName == classicPolicyName(queue))
}
