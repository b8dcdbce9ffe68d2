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

// virtualHost is a snapshot of the queues and bindings in the sidecar's virtual host, read from the
// management API.
type virtualHost struct {
	policy *policy.Policy
	queues []queue
	// bindings holds the virtual host's bindings, grouped by source exchange. It is nil if they
	// couldn't be read.
	bindings broker.Bindings
	// deadLetterQueues is the set of queues that receive dead-lettered messages from a queue whose
	// jobs get leases.
	deadLetterQueues map[string]bool
}

// managementTimesOut reports whether the management API fails to answer a small request within
// [checkTimeout]. Callers use it to avoid waiting the much longer [listTimeout] for an unresponsive
// API.
func managementTimesOut(ctx context.Context, o Options) bool {
	management := client.New(o.Management, client.Options{TLS: o.unwatchedTLS()})
	defer management.Close()
	prompt, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return management.Ping(prompt) != nil && prompt.Err() != nil
}

// readVirtualHost reads the virtual host's queues and bindings from the management API. It returns
// a problem if the queues can't be read. Unreadable bindings are tolerated.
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
			Cause: "the user has no permissions in the virtual host of FENCERIDER_AMQP_URL",
			Remedy: `grant the user empty permissions, which are enough to list queues: ` +
				`rabbitmqctl set_permissions -p VHOST USER '^$' '^$' '^$'`,
		}
	case http.StatusNotFound:
		return h, &diagnose.Problem{
			Cause:  "the virtual host of FENCERIDER_AMQP_URL was not found",
			Remedy: "check the virtual host in FENCERIDER_AMQP_URL, and that --rabbitmq-management-url points to the same broker",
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

// completePolicies works out the effective policy of each queue for which the management API
// reported none. It matches the virtual host's policies against the queue, as the `cancel` and
// `dead-letters` commands do.
func (h virtualHost) completePolicies(ctx context.Context, m broker.Management, vhost string) {
	if !slices.ContainsFunc(h.queues, func(q queue) bool { return !q.Policy.isKnown }) {
		return
	}
	m.Address = diagnose.Server{Protocol: diagnose.Management, URL: m.API.URL}
	policies, err := m.ReadPolicies(ctx, vhost)
	if err != nil {
		return // the checks then rely on queue arguments alone
	}
	for i := range h.queues {
		q := &h.queues[i]
		if q.Policy.isKnown {
			continue
		}
		var keys map[string]json.RawMessage
		keys, q.OperatorPolicy = policies.Effective(q.Name, q.Type)
		definition, _ := json.Marshal(keys)       // can't fail: the values are valid JSON
		_ = json.Unmarshal(definition, &q.Policy) // RabbitMQ has already validated the value types
	}
}

// matchedQueues returns the queues that match a policy rule with "acquire: on_delivery".
func (h virtualHost) matchedQueues() []queue {
	return slices.DeleteFunc(slices.Clone(h.queues), func(q queue) bool { return !h.policy.OnDelivery(q.Name) })
}

// leasedQueues returns the queues whose jobs get leases. It excludes dead-letter queues, which a
// wildcard rule can match by accident.
func (h virtualHost) leasedQueues() []queue {
	return slices.DeleteFunc(h.matchedQueues(), h.isDeadLetterQueue)
}

// isDeadLetterQueue reports whether q only stores dead-lettered messages: it receives them, has no
// dead-letter exchange of its own, and doesn't appear to be a job queue as well.
func (h virtualHost) isDeadLetterQueue(q queue) bool {
	return h.deadLetterQueues[q.Name] && !q.hasDeadLetterExchange() && q.Consumers.value == 0 && !h.namedByPolicy(q)
}

// namedByPolicy reports whether q's jobs get leases and the policy lists q by its exact name, not
// just through a wildcard.
func (h virtualHost) namedByPolicy(q queue) bool {
	return h.policy.OnDelivery(q.Name) && slices.Contains(h.policy.Names().Queues, q.Name)
}

// addDeadLetterQueues adds to names every queue that may receive dead-lettered messages from one of
// senders. Senders that are delay queues are skipped.
func (h virtualHost) addDeadLetterQueues(names map[string]bool, senders []queue) {
	for _, q := range senders {
		if !q.hasDeadLetterExchange() || q.isDelayQueue() {
			continue
		}
		exchange, key := q.deadLetterAddress()
		h.addBoundQueues(names, *exchange, key)
	}
}

// addBoundQueues adds to names every queue to which exchange may route a message with the given
// routing key.
func (h virtualHost) addBoundQueues(names map[string]bool, exchange, key string) {
	for _, name := range h.bindings.Destinations(exchange, key) {
		names[name] = true
	}
}
