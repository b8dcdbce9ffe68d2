package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	broker "github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence/policy"
)

// virtualHost is the sidecar's virtual host, as the management API shows it.
type virtualHost struct {
	policy *policy.Policy
	queues []queue
	// bindings has the bindings by their sources. It is nil if they cannot be read.
	bindings broker.Bindings
	// deadLetterQueues has the names of the queues that get the dead letters of a queue with a rule for jobs.
	deadLetterQueues map[string]bool
}

// managementTimesOut reports whether the management API leaves a small request unanswered. Only a list deserves a longer wait.
func managementTimesOut(ctx context.Context, o Options) bool {
	management := client.New(o.Management, client.Options{TLS: o.unwatchedTLS()})
	defer management.Close()
	prompt, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return management.Ping(prompt) != nil && prompt.Err() != nil
}

// readVirtualHost reads the queues and the bindings. The problem says why the queues cannot be read.
func readVirtualHost(ctx context.Context, o Options) (virtualHost, *diagnose.Problem) {
	management := client.New(o.Management, client.Options{TLS: o.unwatchedTLS()})
	defer management.Close()
	vhost := cmp.Or(strings.TrimPrefix(o.AMQP.Path, "/"), "/")
	name := url.PathEscape(vhost)
	h := virtualHost{policy: o.Policy, deadLetterQueues: map[string]bool{}}
	switch status, err := statusOf(management.DoJSON(ctx, http.MethodGet, "/api/queues/"+name+queueColumns, nil, &h.queues)); status {
	case http.StatusOK:
	case http.StatusUnauthorized, http.StatusForbidden:
		return h, &diagnose.Problem{
			Cause:  "its user has no permissions in the virtual host of FENCERIDER_AMQP_URL",
			Remedy: `give it empty ones, which are enough to look: rabbitmqctl set_permissions -p VHOST USER '^$' '^$' '^$'`,
		}
	case http.StatusNotFound:
		return h, &diagnose.Problem{
			Cause:  "it does not know the virtual host of FENCERIDER_AMQP_URL",
			Remedy: "check the path of that URL, and that --rabbitmq-management-url names the same broker",
		}
	default:
		return h, &diagnose.Problem{Cause: describeFailure(err, status), Remedy: "check --rabbitmq-management-url"}
	}
	h.completePolicies(ctx, broker.Management{API: management}, vhost)
	var bindings []broker.Binding
	if management.DoJSON(ctx, http.MethodGet, "/api/bindings/"+name, nil, &bindings) == nil {
		h.bindings = broker.Bindings{}
		for _, b := range bindings {
			h.bindings[b.Source] = append(h.bindings[b.Source], b)
		}
	}
	h.addDeadLetterQueues(h.deadLetterQueues, h.matchedQueues())
	return h, nil
}

// completePolicies finds the policies of the queues for which RabbitMQ names none, as `cancel` and `dead-letters` find them.
func (h virtualHost) completePolicies(ctx context.Context, m broker.Management, vhost string) {
	if !slices.ContainsFunc(h.queues, func(q queue) bool { return !q.Policy.isKnown }) {
		return
	}
	m.Address = diagnose.Server{Protocol: diagnose.Management, URL: m.API.URL}
	policies, err := m.ReadPolicies(ctx, vhost)
	if err != nil {
		return // the checks go by the arguments
	}
	for i := range h.queues {
		q := &h.queues[i]
		if q.Policy.isKnown {
			continue
		}
		var keys map[string]json.RawMessage
		keys, q.OperatorPolicy = policies.Effective(q.Name, q.Type)
		definition, _ := json.Marshal(keys)       // the values are JSON
		_ = json.Unmarshal(definition, &q.Policy) // RabbitMQ has checked their types
	}
}

// matchedQueues returns the queues that a rule for jobs matches.
func (h virtualHost) matchedQueues() []queue {
	return slices.DeleteFunc(slices.Clone(h.queues), func(q queue) bool { return !h.policy.OnDelivery(q.Name) })
}

// leasedQueues returns the queues whose jobs get leases. A rule with a wildcard can also match a queue of dead letters.
func (h virtualHost) leasedQueues() []queue {
	return slices.DeleteFunc(h.matchedQueues(), h.isDeadLetterQueue)
}

// isDeadLetterQueue reports whether a queue gets dead letters, passes none on, and is no queue of jobs as well.
func (h virtualHost) isDeadLetterQueue(q queue) bool {
	return h.deadLetterQueues[q.Name] && !q.hasDeadLetterExchange() && q.Consumers.value == 0 && !h.namedByPolicy(q)
}

// namedByPolicy reports whether the jobs of a queue get leases, and the policy names the queue without a wildcard.
func (h virtualHost) namedByPolicy(q queue) bool {
	return h.policy.OnDelivery(q.Name) && slices.Contains(h.policy.Names().Queues, q.Name)
}

// addDeadLetterQueues adds the names of the queues that get the dead letters of some queues.
func (h virtualHost) addDeadLetterQueues(names map[string]bool, senders []queue) {
	for _, q := range senders {
		if !q.hasDeadLetterExchange() || q.isDelayQueue() {
			continue
		}
		exchange, key := q.deadLetterAddress()
		h.addBoundQueues(names, *exchange, key)
	}
}

// addBoundQueues adds the queues to which an exchange may route a key.
func (h virtualHost) addBoundQueues(names map[string]bool, exchange, key string) {
	for _, name := range h.bindings.Destinations(exchange, key) {
		names[name] = true
	}
}
