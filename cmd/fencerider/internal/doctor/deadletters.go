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

// deadSuffix ends the name of the queue that `fencerider dead-letters keep` creates.
const deadSuffix = ".dead"

// deadLetterAddress returns the exchange and the routing key of a queue's dead letters. The exchange is nil for none. An
// argument of the queue overrides its policy.
func (q queue) deadLetterAddress() (exchange *string, key string) {
	return cmp.Or(q.Arguments.DeadLetter, q.Policy.DeadLetter), cmp.Or(q.Arguments.DeadLetterKey, q.Policy.DeadLetterKey)
}

// hasDeadLetterExchange reports whether a queue passes its rejected jobs on. The default exchange has no name, and needs a routing key.
func (q queue) hasDeadLetterExchange() bool {
	exchange, key := q.deadLetterAddress()
	return exchange != nil && *exchange+key != ""
}

// deadLetterRoute names the place to which a queue with dead letters sends them.
func (q queue) deadLetterRoute() string {
	exchange, key := q.deadLetterAddress()
	if *exchange == "" {
		return fmt.Sprintf("the queue %q", key)
	}
	return fmt.Sprintf("the exchange %q", *exchange)
}

// isDelayQueue reports whether the messages of a queue wait for their expiry, as before a retry.
func (q queue) isDelayQueue() bool {
	return q.Consumers.value == 0 && cmp.Or(q.Arguments.TTL, q.Policy.TTL) != nil
}

// checkDeadLetters warns of each queue with leases that drops a rejected job, and counts the dead letters of the others. checkJobQueues
// says why the queues cannot be seen.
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

// checkDroppedJobs warns of each queue with leases that drops a rejected job.
func (h virtualHost) checkDroppedJobs() (out []Finding) {
	const check = "rabbitmq: dead letters"
	receiversUnknown, unsure := h.bindings == nil && slices.ContainsFunc(h.queues, queue.hasDeadLetterExchange), false
	for _, q := range h.leasedQueues() {
		switch {
		case q.hasDeadLetterExchange(), strings.HasSuffix(q.Name, deadSuffix), q.Type == "stream": // a stream keeps a rejected job
		case receiversUnknown && q.Consumers.value == 0 && !h.namedByPolicy(q):
			unsure = true
		case h.policy.HasMaxRequeues(q.Name):
			out = append(out, newFinding(check+": "+q.Name, Failed,
				"the queue has no dead-letter exchange, so RabbitMQ deletes each job that max_requeues gives up",
				maxRequeuesRemedy))
		default:
			out = append(out, newFinding(check+": "+q.Name, Warning,
				"the queue has no dead-letter exchange, so a job that a wrong policy refuses cannot be sent again",
				"run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, "+
					"and let the worker reject such a job: docs/dead-letters.md"))
		}
	}
	if unsure {
		out = append(out, newFinding(check, NotChecked,
			"the management API lists no bindings, so a queue without consumers may be one of jobs or one of dead letters",
			"run doctor again while the workers run"))
	}
	return out
}

// countDeadLetters counts the messages in each queue in which the dead letters of jobs with leases stay.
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
				fmt.Sprintf("under the operator policy %s, its %s removes dead letters", q.OperatorPolicy, limit), "exclude this queue from that policy"))
		}
		switch {
		case !q.Messages.known:
			out = append(out, newFinding(deadLetterCheckPrefix+q.Name, NotChecked, "the management API has no count of them", ""))
		case q.Messages.value == 0:
			out = append(out, okFinding(deadLetterCheckPrefix+q.Name, "0 wait"))
		case isDead:
			out = append(out, deadLetterFinding(q.Name, q.Messages.value, resendAdvice(jobs)))
		default:
			out = append(out, deadLetterFinding(q.Name, q.Messages.value, "run `fencerider dead-letters list` for their queue of jobs, with --dead-queue"))
		}
	}
	return out
}

// unrelatedDeadLetterQueues returns the queues that are bound only with the names of queues without leases, as when services share a
// dead-letter exchange. A dead letter keeps its job's routing key, which usually is the name of its queue.
func (h virtualHost) unrelatedDeadLetterQueues() map[string]bool {
	unleased := map[string]bool{}
	for _, q := range h.queues {
		unleased[q.Name] = q.hasDeadLetterExchange() && !h.policy.OnDelivery(q.Name)
	}
	return h.bindings.BoundOnlyWith(unleased)
}

// maxQueueName is the longest name of a queue, in bytes.
const maxQueueName = 255

// countDeadLettersOverAMQP counts dead letters without the management API, for the queues that the policy names without a wildcard.
// It reports no count of 0, which RabbitMQ also gives if the leader of a quorum queue is slow.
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
			// From 4.2.6 and 4.3.0 on, RabbitMQ demands a permission for a passive declaration.
			out = append(out, newFinding(deadLetterCheckPrefix+name, NotChecked, asked.Found, managementURLRemedy))
		} else if dead.Messages > 0 {
			out = append(out, deadLetterFinding(name, dead.Messages, resendAdvice(jobs)))
		}
	}
	return out
}

// deadLetterCheckPrefix begins the name of the check that counts the dead letters in a queue.
const deadLetterCheckPrefix = "rabbitmq: dead letters in "

// deadLetterFinding returns the finding about a queue that has dead letters.
func deadLetterFinding(name string, count int, advice string) Finding {
	return newFinding(deadLetterCheckPrefix+name, Warning, display.Count(count, "waits", "wait"), "remove the cause, and "+advice+": docs/dead-letters.md")
}

// shellSafeName matches a name that a shell passes on unchanged, and that is no flag.
var shellSafeName = regexp.MustCompile(`^\w[\w.:-]*$`)

// resendAdvice returns the advice to send some dead letters of a queue of jobs again. A plain resend would also bring
// cancelled jobs back.
func resendAdvice(jobs string) string {
	command := func(verb string) string {
		if !shellSafeName.MatchString(jobs) {
			return "`fencerider dead-letters " + verb + "` for their queue of jobs"
		}
		return "`fencerider dead-letters " + verb + " " + jobs + "`"
	}
	return "run " + command("list") + ", with rabbitmqctl or --rabbitmq-management-url; " +
		command("resend") + " then takes those that you choose with --id, --since or --error"
}
