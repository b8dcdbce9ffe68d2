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

// hasDeadLetters reports whether a queue passes its rejected jobs on. The default exchange has no name, and needs a routing key.
func (q queue) hasDeadLetters() bool {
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

// onlyDelays reports whether the messages of a queue wait for their expiry, as before a retry.
func (q queue) onlyDelays() bool {
	return q.Consumers.value == 0 && cmp.Or(q.Arguments.TTL, q.Policy.TTL) != nil
}

// deadLetters warns of each queue with leases that drops a rejected job, and counts the dead letters of the others. jobQueues
// says why the queues cannot be seen.
func deadLetters(ctx context.Context, o Options) []Finding {
	if o.AMQP == nil || !o.Policy.FencesAcks() {
		return nil
	}
	if o.Management == nil {
		return givenUpJobsUnseen(o.Policy, withManagement)
	}
	if isManagementSilent(ctx, o) {
		return givenUpJobsUnseen(o.Policy, "check --rabbitmq-management-url")
	}
	host, problem := readVirtualHost(ctx, o)
	if problem != nil {
		return givenUpJobsUnseen(o.Policy, problem.Remedy)
	}
	return slices.Concat(host.droppedJobs(), host.givenUpJobs(), host.waitingDeadLetters())
}

// droppedJobs warns of each queue with leases that drops a rejected job.
func (h virtualHost) droppedJobs() (out []Finding) {
	const check = "rabbitmq: dead letters"
	receiversUnknown, unsure := h.bindings == nil && slices.ContainsFunc(h.queues, queue.hasDeadLetters), false
	for _, q := range h.leased() {
		switch {
		case q.hasDeadLetters(), strings.HasSuffix(q.Name, deadSuffix), q.Type == "stream": // a stream keeps a rejected job
		case receiversUnknown && q.Consumers.value == 0 && !h.namedByPolicy(q):
			unsure = true
		case h.policy.GivesUp(q.Name):
			out = append(out, bad(check+": "+q.Name, Failed,
				"the queue has no dead-letter exchange, so RabbitMQ deletes each job that max_requeues gives up",
				keepOrRemove))
		default:
			out = append(out, bad(check+": "+q.Name, Warning,
				"the queue has no dead-letter exchange, so a job that a wrong policy refuses cannot be sent again",
				"run `fencerider dead-letters keep` for this queue, with rabbitmqctl or --rabbitmq-management-url, "+
					"and let the worker reject such a job: docs/dead-letters.md"))
		}
	}
	if unsure {
		out = append(out, bad(check, NotChecked,
			"the management API lists no bindings, so a queue without consumers may be one of jobs or one of dead letters",
			"run doctor again while the workers run"))
	}
	return out
}

// waitingDeadLetters counts the messages in each queue in which the dead letters of jobs with leases stay.
func (h virtualHost) waitingDeadLetters() (out []Finding) {
	leased, receivers, foreign := h.leased(), map[string]bool{}, h.foreignReceivers()
	h.noteReceivers(receivers, leased)
	for _, q := range h.queues {
		jobs, isDead := strings.CutSuffix(q.Name, deadSuffix)
		isDead = isDead && slices.ContainsFunc(leased, func(l queue) bool { return l.Name == jobs })
		isUsers := receivers[q.Name] && !foreign[q.Name] && h.keepsDeadLetters(q) && !q.onlyDelays()
		if !isDead && !isUsers {
			continue
		}
		if limit := q.Policy.removesBy(); limit != "" && q.OperatorPolicy != "" {
			out = append(out, bad("rabbitmq: limits of dead letters: "+q.Name, Warning,
				fmt.Sprintf("under the operator policy %s, its %s removes dead letters", q.OperatorPolicy, limit), "exclude this queue from that policy"))
		}
		switch {
		case !q.Messages.known:
			out = append(out, bad(waitingIn+q.Name, NotChecked, "the management API has no count of them", ""))
		case q.Messages.value == 0:
			out = append(out, good(waitingIn+q.Name, "0 wait"))
		case isDead:
			out = append(out, waiting(q.Name, q.Messages.value, chooseAndResend(jobs)))
		default:
			out = append(out, waiting(q.Name, q.Messages.value, "run `fencerider dead-letters list` for their queue of jobs, with --dead-queue"))
		}
	}
	return out
}

// foreignReceivers returns the queues that are bound only with the names of queues without leases, as when services share a
// dead-letter exchange. A dead letter keeps its job's routing key, which usually is the name of its queue.
func (h virtualHost) foreignReceivers() map[string]bool {
	unleased := map[string]bool{}
	for _, q := range h.queues {
		unleased[q.Name] = q.hasDeadLetters() && !h.policy.OnDelivery(q.Name)
	}
	return h.bindings.BoundOnlyWith(unleased)
}

// maxQueueName is the longest name of a queue, in bytes.
const maxQueueName = 255

// declaredDeadLetters counts dead letters without the management API, for the queues that the policy names without a wildcard.
// It reports no count of 0, which RabbitMQ also gives if the leader of a quorum queue is slow.
func declaredDeadLetters(conn *amqp091.Connection, o Options) (out []Finding) {
	for _, jobs := range o.Policy.Names().Queues {
		name := jobs + deadSuffix
		if !o.Policy.OnDelivery(jobs) || len(name) > maxQueueName {
			continue
		}
		var dead amqp091.Queue
		asked := declared(conn, name, func(ch *amqp091.Channel) (err error) {
			dead, err = ch.QueueDeclarePassive(name, false, false, false, false, nil)
			return err
		})
		if asked.State == NotChecked {
			// From 4.2.6 and 4.3.0 on, RabbitMQ demands a permission for a passive declaration.
			out = append(out, bad(waitingIn+name, NotChecked, asked.Found, withManagement))
		} else if dead.Messages > 0 {
			out = append(out, waiting(name, dead.Messages, chooseAndResend(jobs)))
		}
	}
	return out
}

// waitingIn begins the name of the check that counts the dead letters in a queue.
const waitingIn = "rabbitmq: dead letters in "

// waiting returns the finding about a queue that has dead letters.
func waiting(name string, count int, sendAgain string) Finding {
	return bad(waitingIn+name, Warning, display.Count(count, "waits", "wait"), "remove the cause, and "+sendAgain+": docs/dead-letters.md")
}

// plainName matches a name that a shell passes on unchanged, and that is no flag.
var plainName = regexp.MustCompile(`^\w[\w.:-]*$`)

// chooseAndResend returns the advice to send some dead letters of a queue of jobs again. A plain resend would also bring
// cancelled jobs back.
func chooseAndResend(jobs string) string {
	command := func(verb string) string {
		if !plainName.MatchString(jobs) {
			return "`fencerider dead-letters " + verb + "` for their queue of jobs"
		}
		return "`fencerider dead-letters " + verb + " " + jobs + "`"
	}
	return "run " + command("list") + ", with rabbitmqctl or --rabbitmq-management-url; " +
		command("resend") + " then takes those that you choose with --id, --since or --error"
}
