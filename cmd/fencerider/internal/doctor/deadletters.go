package doctor

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/proxy/display"
)

// deadSuffix is appended to a job queue's name to form the name of the dead-letter queue that
// `fencerider dead-letters keep` creates.
const deadSuffix = ".dead"

// deadLetterAddress returns the queue's dead-letter exchange, or nil if none is set, and its
// dead-letter routing key. Queue arguments take precedence over the RabbitMQ policy.
func (q queue) deadLetterAddress() (exchange *string, key string) {
	return cmp.Or(q.Arguments.DeadLetter, q.Policy.DeadLetter), cmp.Or(q.Arguments.DeadLetterKey, q.Policy.DeadLetterKey)
}

// hasDeadLetterExchange reports whether the queue dead-letters its rejected jobs. The default
// exchange, whose name is empty, counts only if a dead-letter routing key is set too.
func (q queue) hasDeadLetterExchange() bool {
	exchange, key := q.deadLetterAddress()
	return exchange != nil && *exchange+key != ""
}

// deadLetterRoute describes the exchange or queue that receives q's dead-lettered messages, for use
// in a finding. q must have a dead-letter exchange.
func (q queue) deadLetterRoute() string {
	exchange, key := q.deadLetterAddress()
	if *exchange == "" {
		return fmt.Sprintf("the queue %q", key)
	}
	return fmt.Sprintf("the exchange %q", *exchange)
}

// isDelayQueue reports whether q looks like a queue for delayed retries: it has a message TTL and
// no consumers.
func (q queue) isDelayQueue() bool {
	return q.Consumers.value == 0 && cmp.Or(q.Arguments.TTL, q.Policy.TTL) != nil
}

// checkDeadLetters checks that each queue with leased jobs dead-letters its rejected jobs, and
// counts the messages in the dead-letter queues. If the queues can't be listed, [checkJobQueues]
// reports the reason.
func checkDeadLetters(ctx context.Context, o Options) []Finding {
	if o.AMQP == nil || !o.Policy.FencesAcks() {
		return nil
	}
	if o.Management == nil {
		return maxRequeuesNotChecked(o.Policy, managementURLRemedy)
	}
	if managementTimesOut(ctx, o) {
		return maxRequeuesNotChecked(o.Policy, "check --rabbitmq-management-url")
	}
	host, problem := readVirtualHost(ctx, o)
	if problem != nil {
		return maxRequeuesNotChecked(o.Policy, problem.Remedy)
	}
	return slices.Concat(host.checkDroppedJobs(), host.checkMaxRequeues(), host.countDeadLetters())
}

// checkDroppedJobs reports each queue with leased jobs that has no dead-letter exchange, and
// therefore discards rejected jobs.
func (h virtualHost) checkDroppedJobs() (out []Finding) {
	const check = "rabbitmq: dead letters"
	receiversUnknown, unsure := h.bindings == nil && slices.ContainsFunc(h.queues, queue.hasDeadLetterExchange), false
	for _, q := range h.leasedQueues() {
		switch {
		// streams retain rejected jobs
		case q.hasDeadLetterExchange(), strings.HasSuffix(q.Name, deadSuffix), q.Type == "stream":
		case receiversUnknown && q.Consumers.value == 0 && !h.namedByPolicy(q):
			unsure = true
		case h.policy.HasMaxRequeues(q.Name):
			out = append(out, newFinding(check+": "+q.Name, Failed,
				"the queue has no dead-letter exchange, so RabbitMQ deletes every job that exceeds max_requeues",
				maxRequeuesRemedy))
		default:
			out = append(out, newFinding(check+": "+q.Name, Warning,
				"the queue has no dead-letter exchange, so a job that is rejected, "+
					"for example because of a mistake in the policy, cannot be resent",
				"run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, "+
					"and have the worker reject jobs whose writes are refused; see docs/dead-letter-queues.md"))
		}
	}
	if unsure {
		out = append(out, newFinding(check, NotChecked,
			"the management API did not return the bindings, so doctor cannot tell whether a queue without consumers is a job "+
				"queue or a dead-letter queue",
			"run doctor again while the workers are running"))
	}
	return out
}

// countDeadLetters reports the number of messages in each dead-letter queue that stores leased
// jobs. It also warns if an operator policy can delete those messages.
func (h virtualHost) countDeadLetters() (out []Finding) {
	leased, receivers, foreign := h.leasedQueues(), map[string]bool{}, h.unrelatedDeadLetterQueues()
	h.addDeadLetterQueues(receivers, leased)
	for _, q := range h.queues {
		jobs, isDead := strings.CutSuffix(q.Name, deadSuffix)
		isDead = isDead && slices.ContainsFunc(leased, func(l queue) bool { return l.Name == jobs })
		isUsers := receivers[q.Name] && !foreign[q.Name] && h.isDeadLetterQueue(q) && !q.isDelayQueue()
		if !isDead && !isUsers {
			continue
		}
		if limit := q.Policy.removalLimits(); limit != "" && q.OperatorPolicy != "" {
			out = append(out, newFinding("rabbitmq: limits of dead letters: "+q.Name, Warning,
				fmt.Sprintf("the operator policy %s applies to this queue, "+
					"and the setting %s can delete dead-lettered messages", q.OperatorPolicy, limit),
				"exclude this queue from that policy"))
		}
		switch {
		case !q.Messages.known:
			out = append(out, newFinding(deadLetterCheckPrefix+q.Name, NotChecked,
				"the management API reports no message count for this queue", ""))
		case q.Messages.value == 0:
			out = append(out, okFinding(deadLetterCheckPrefix+q.Name, "0 messages"))
		case isDead:
			out = append(out, deadLetterFinding(q.Name, q.Messages.value, resendAdvice(jobs)))
		default:
			out = append(out, deadLetterFinding(q.Name, q.Messages.value,
				"run `fencerider dead-letters list` for the job queue, passing this queue as --dead-queue"))
		}
	}
	return out
}

// unrelatedDeadLetterQueues returns the dead-letter queues of other services that share a
// dead-letter exchange. A queue counts as unrelated if each of its binding keys is the name of a
// queue whose jobs get no leases. This works because a dead-lettered message keeps its routing key,
// which is usually the name of its original queue.
func (h virtualHost) unrelatedDeadLetterQueues() map[string]bool {
	unleased := map[string]bool{}
	for _, q := range h.queues {
		unleased[q.Name] = q.hasDeadLetterExchange() && !h.policy.OnDelivery(q.Name)
	}
	return h.bindings.BoundOnlyWith(unleased)
}

// maxQueueName is the maximum length of an AMQP queue name, in bytes.
const maxQueueName = 255

// countDeadLettersOverAMQP counts dead-lettered messages when the management API isn't available.
// It covers only the queues that the policy names without a wildcard. A count of zero isn't
// reported, because RabbitMQ also returns zero when a quorum queue's leader is slow.
func countDeadLettersOverAMQP(conn *amqp091.Connection, o Options) (out []Finding) {
	for _, jobs := range o.Policy.Names().Queues {
		name := jobs + deadSuffix
		if !o.Policy.OnDelivery(jobs) || len(name) > maxQueueName {
			continue
		}
		var dead amqp091.Queue
		asked := checkDeclared(conn, name, func(ch *amqp091.Channel) (err error) {
			dead, err = ch.QueueDeclarePassive(name, false, false, false, false, nil)
			return err
		})
		if asked.State == NotChecked {
			// The count may be unavailable because, from 4.2.6 and 4.3.0 on, RabbitMQ requires a
			// permission on the queue even for a passive declare.
			out = append(out, newFinding(deadLetterCheckPrefix+name, NotChecked, asked.Found, managementURLRemedy))
		} else if dead.Messages > 0 {
			out = append(out, deadLetterFinding(name, dead.Messages, resendAdvice(jobs)))
		}
	}
	return out
}

// deadLetterCheckPrefix is the name prefix of the checks that count the messages in a dead-letter
// queue. The queue's name follows it.
const deadLetterCheckPrefix = "rabbitmq: dead letters in "

// deadLetterFinding returns the warning for a dead-letter queue that contains count messages.
func deadLetterFinding(name string, count int, advice string) Finding {
	return newFinding(deadLetterCheckPrefix+name, Warning, display.Count(count, "message", "messages"),
		"fix the cause of the failures, then "+advice+"; see docs/dead-letter-queues.md")
}

// shellSafeName matches names that need no shell quoting and can't be mistaken for a flag.
var shellSafeName = regexp.MustCompile(`^\w[\w.:-]*$`)

// resendAdvice explains how to list and selectively resend the dead-lettered messages of the job
// queue named jobs. It doesn't suggest an unfiltered resend, which would also resend every
// cancelled job.
func resendAdvice(jobs string) string {
	command := func(verb string) string {
		if !shellSafeName.MatchString(jobs) {
			return "`fencerider dead-letters " + verb + "` for the job queue"
		}
		return "`fencerider dead-letters " + verb + " " + jobs + "`"
	}
	return "run " + command("list") + ", with rabbitmqctl or --rabbitmq-management-url; " +
		command("resend") + " resends the messages that you select with --id, --since or --error"
}
