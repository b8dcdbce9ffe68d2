package doctor

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// givenUpCheck is the name of the check that jobs under max_requeues become dead letters.
const givenUpCheck = "rabbitmq: max_requeues"

const keepOrRemove = "run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, " +
	"or remove max_requeues from its rule: docs/dead-letters.md"

// givenUpJobsUnseen returns the finding for a policy with max_requeues whose queues cannot be seen.
func givenUpJobsUnseen(p *policy.Policy, remedy string) []Finding {
	rules := p.GivingUp()
	if rules == nil {
		return nil
	}
	return []Finding{bad(givenUpCheck, NotChecked, strings.Join(rules, ", ")+": "+policy.NeedsDeadLetters, remedy)}
}

// givenUpJobs checks that a queue takes the dead letters of each queue under max_requeues. [virtualHost.droppedJobs] has the
// queues without a dead-letter exchange.
func (h virtualHost) givenUpJobs() (out []Finding) {
	queues := slices.DeleteFunc(h.matched(), func(q queue) bool { return !h.policy.GivesUp(q.Name) })
	if len(queues) == 0 {
		return givenUpJobsUnseen(h.policy, "run doctor again when the workers have declared their queues")
	}
	for _, q := range queues {
		switch {
		case !q.hasDeadLetters():
		case h.hasReceiver(q):
			out = append(out, good(givenUpCheck+": "+q.Name, "a job that is given up goes to %s", q.deadLetterRoute()))
		default:
			// An alternate exchange or a plugin can take a message without a binding.
			out = append(out, bad(givenUpCheck+": "+q.Name, NotChecked,
				"no queue was found behind "+q.deadLetterRoute()+"; without one, RabbitMQ deletes each job that is given up",
				"check that a queue takes these dead letters, or remove max_requeues from the rule: docs/dead-letters.md"))
		}
	}
	return out
}

// hasReceiver reports whether a listed queue may get q's dead letters.
// q must have a dead-letter exchange.
func (h virtualHost) hasReceiver(q queue) bool {
	names := map[string]bool{}
	exchange, key := q.deadLetterAddress()
	h.noteBound(names, *exchange, key)
	return slices.ContainsFunc(h.queues, func(o queue) bool { return names[o.Name] })
}
