package doctor

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// maxRequeuesCheck is the name of the check that jobs under max_requeues become dead letters.
const maxRequeuesCheck = "rabbitmq: max_requeues"

const maxRequeuesRemedy = "run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, " +
	"or remove max_requeues from its rule: docs/dead-letters.md"

// maxRequeuesNotChecked returns the finding for a policy with max_requeues whose queues cannot be seen.
func maxRequeuesNotChecked(p *policy.Policy, remedy string) []Finding {
	rules := p.RulesWithMaxRequeues()
	if rules == nil {
		return nil
	}
	return []Finding{newFinding(maxRequeuesCheck, NotChecked, strings.Join(rules, ", ")+": "+policy.DeadLetterExchangeWarning, remedy)}
}

// checkMaxRequeues checks that a queue takes the dead letters of each queue under max_requeues. [virtualHost.checkDroppedJobs] has the
// queues without a dead-letter exchange.
func (h virtualHost) checkMaxRequeues() (out []Finding) {
	queues := slices.DeleteFunc(h.matchedQueues(), func(q queue) bool { return !h.policy.HasMaxRequeues(q.Name) })
	if len(queues) == 0 {
		return maxRequeuesNotChecked(h.policy, "run doctor again when the workers have declared their queues")
	}
	for _, q := range queues {
		switch {
		case !q.hasDeadLetterExchange():
		case h.hasDeadLetterQueue(q):
			out = append(out, okFinding(maxRequeuesCheck+": "+q.Name, "a job that is given up goes to %s", q.deadLetterRoute()))
		default:
			// An alternate exchange or a plugin can take a message without a binding.
			out = append(out, newFinding(maxRequeuesCheck+": "+q.Name, NotChecked,
				"no queue was found behind "+q.deadLetterRoute()+"; without one, RabbitMQ deletes each job that is given up",
				"check that a queue takes these dead letters, or remove max_requeues from the rule: docs/dead-letters.md"))
		}
	}
	return out
}

// hasDeadLetterQueue reports whether a listed queue may get q's dead letters.
// q must have a dead-letter exchange.
func (h virtualHost) hasDeadLetterQueue(q queue) bool {
	names := map[string]bool{}
	exchange, key := q.deadLetterAddress()
	h.addBoundQueues(names, *exchange, key)
	return slices.ContainsFunc(h.queues, func(o queue) bool { return names[o.Name] })
}
