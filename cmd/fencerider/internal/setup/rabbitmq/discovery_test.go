package rabbitmq

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// topology is a [source] with fixed answers. queues has the arguments of each queue as JSON.
type topology struct {
	queues    map[string]string
	exchanges map[string]exchange
	inVHost   Policies
}

func (s topology) queue(_ context.Context, name string, _ detail) (Queue, error) {
	arguments, exists := s.queues[name]
	if !exists {
		return Queue{}, missingQueue("/", name)
	}
	q := Queue{resource: resource{Name: name}}
	err := json.Unmarshal([]byte(arguments), &q.Arguments)
	return q, err
}

func (s topology) exchange(_ context.Context, name string) (exchange, error) {
	if x, exists := s.exchanges[name]; exists {
		return x, nil
	}
	return exchange{}, errNotFound
}

func (topology) permissions(context.Context) ([]permission, error) { return nil, nil }

func (s topology) upstreamExchange(ctx context.Context, name string) (exchange, error) {
	return s.exchange(ctx, name)
}

func (s topology) policies(context.Context) (Policies, error) { return s.inVHost, nil }

func TestFindDeadQueueTakesOnlyASingleQueueThatStoresRejectedJobs(t *testing.T) {
	const toX, toXWithKey = `{"x-dead-letter-exchange": "x"}`, `{"x-dead-letter-exchange": "x", "x-dead-letter-routing-key": "a.b"}`
	to := func(queue, key string) Binding {
		return Binding{Destination: queue, DestinationType: "queue", RoutingKey: key}
	}
	of := func(exchangeType string, bindings ...Binding) exchange {
		return exchange{resource: resource{Type: exchangeType}, bindings: bindings}
	}
	toExchange := func(name string) Binding { return Binding{Destination: name, DestinationType: "exchange"} }
	const several, none = "several queues (dlq, other). Choose one with --dead-queue", "no queue that stores"
	for name, c := range map[string]struct {
		jobs      string
		x         exchange
		want, err string
	}{
		"fanout":                      {toX, of("fanout", to("dlq", "")), "dlq", ""},
		"fanout ignores binding keys": {toXWithKey, of("fanout", to("dlq", "a.b"), to("other", "mails")), "", several},
		"direct with a key":           {toXWithKey, of("direct", to("dlq", "a.b"), to("other", "")), "dlq", ""},
		"topic with a key":            {toXWithKey, of("topic", to("dlq", "a.*"), to("other", "b.#")), "dlq", ""},
		"a shared exchange":           {toX, of("direct", to("dlq", "jobs"), to("other", "mails")), "dlq", ""},
		"unknown routing keys":        {toX, of("direct", to("dlq", "a"), to("other", "b")), "", several},
		"the default exchange":        {`{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dlq"}`, exchange{}, "dlq", ""},
		"a key without its queue":     {`{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "gone"}`, exchange{}, "", none},
		"a cycle of exchanges":        {toX, of("fanout", toExchange("y")), "dlq", ""},
		"only a delay queue":          {toX, of("fanout", to("wait", "")), "", none},
		"a delay queue and a store":   {toX, of("fanout", to("wait", ""), to("dlq", "")), "dlq", ""},
		"a store with a TTL":          {toX, of("fanout", to("week", "")), "week", ""},
		"the job queue itself":        {toX, of("fanout", to("jobs", "")), "", none},
		"a missing exchange":          {`{"x-dead-letter-exchange": "z"}`, exchange{}, "", "the exchange z does not exist"},
		"no dead-letter exchange":     {`{}`, exchange{}, "", "keep` to create the dead-letter queue"},
		"the exchange of keep":        {`{"x-dead-letter-exchange": "jobs.dead-letters"}`, exchange{}, "", "keep` to create the dead-letter queue"},
	} {
		s := topology{
			queues: map[string]string{
				"jobs": c.jobs, "mails": toX, "dlq": `{}`, "other": `{}`,
				"week": `{"x-message-ttl": 1}`, "wait": `{"x-message-ttl": 1, "x-dead-letter-exchange": ""}`,
			},
			exchanges: map[string]exchange{"x": c.x, "y": of("fanout", toExchange("x"), to("dlq", ""))},
		}
		facts := &Facts{vhost: "/", source: s}

		found, err := facts.FindDeadQueue(t.Context(), "jobs")

		if c.err == "" {
			require.NoError(t, err, name)
			assert.Equal(t, DeadQueueChoice{Queue: "jobs", Name: c.want, IsCustom: true}, found, name)
		} else {
			assert.ErrorIs(t, err, ErrNoDeadQueue, name)
			assert.ErrorContains(t, err, c.err, name)
		}

		s.queues["jobs.dead"] = `{}`
		found, err = facts.FindDeadQueue(t.Context(), "jobs")
		require.NoError(t, err, name)
		assert.Equal(t, DeadQueueChoice{Queue: "jobs", Name: "jobs.dead"}, found, name)
	}
}
