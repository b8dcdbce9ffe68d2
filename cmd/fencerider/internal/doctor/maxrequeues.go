package doctor

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// maxRequeuesCheck is the name of the check that jobs that exceed max_requeues reach a dead-letter
// queue.
const maxRequeuesCheck = "rabbitmq: max_requeues"

const maxRequeuesRemedy = "run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, " +
	"or remove max_requeues from the queue's policy rule; see docs/dead-letter-queues.md"

// maxRequeuesNotChecked returns the "not checked" finding to use when the queues with max_requeues
// can't be inspected. It returns nil if no policy rule sets max_requeues.
func maxRequeuesNotChecked(p *policy.Policy, remedy string) []Finding {
	rules := p.RulesWithMaxRequeues()
	if rules == nil {
		return nil
	}
	return []Finding{newFinding(maxRequeuesCheck, NotChecked, strings.Join(rules, ", ")+": "+policy.DeadLetterExchangeWarning, remedy)}
}

// checkMaxRequeues checks that, for each queue with max_requeues, the dead-letter exchange routes
// to some queue. Queues without a dead-letter exchange are reported by
// [virtualHost.checkDroppedJobs].
func (h virtualHost) checkMaxRequeues() (out []Finding) {
	queues := slices.DeleteFunc(h.matchedQueues(), func(q queue) bool { return !h.policy.HasMaxRequeues(q.Name) })
	if len(queues) == 0 {
		return maxRequeuesNotChecked(h.policy, "run doctor again when the workers have declared their queues")
	}
	for _, q := range queues {
		switch {
		case !q.hasDeadLetterExchange():
		case h.hasDeadLetterQueue(q):
			out = append(out, okFinding(maxRequeuesCheck+": "+q.Name,
				"jobs that exceed max_requeues are dead-lettered to %s", q.deadLetterRoute()))
		default:
			// This isn't necessarily a failure, because an alternate exchange or a plugin can route
			// messages without a binding.
			out = append(out, newFinding(maxRequeuesCheck+": "+q.Name, NotChecked,
				"found no queue that stores the messages dead-lettered to "+q.deadLetterRoute()+
					"; if there is none, RabbitMQ deletes every job that exceeds max_requeues",
				"check that a queue receives the dead-lettered messages, or remove max_requeues from the policy rule; "+
					"see docs/dead-letter-queues.md"))
		}
	}
	return out
}

// hasDeadLetterQueue reports whether any queue in the virtual host may receive the messages that
// are dead-lettered from q. q must have a dead-letter exchange.
func (h virtualHost) hasDeadLetterQueue(q queue) bool {
	names := map[string]bool{}
	exchange, key := q.deadLetterAddress()
	h.addBoundQueues(names, *exchange, key)
	return slices.ContainsFunc(h.queues, func(o queue) bool { return names[o.Name] })
}
