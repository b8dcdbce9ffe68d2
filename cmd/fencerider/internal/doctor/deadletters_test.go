package doctor

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLeasedQueueWithoutDeadLetterExchangeGetsAWarning(t *testing.T) {
	for fields, warnings := range map[string]int{
		`"name":"jobs.a","type":"classic"`: 1,
		`"name":"jobs.a","type":"quorum"`:  1,
		`"name":"jobs.a","type":"stream"`:  0,
		`"name":"jobs.dead"`:               0,
		`"name":"other"`:                   0,

		`"name":"jobs.a","arguments":{"x-dead-letter-routing-key":"d"}`:                                           1,
		`"name":"jobs.a","arguments":{"x-dead-letter-exchange":"d"}`:                                              0,
		`"name":"jobs.a","arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"d"}`:               0,
		`"name":"jobs.a","effective_policy_definition":{"dead-letter-exchange":"d"}`:                              0,
		`"name":"jobs.a","effective_policy_definition":{"dead-letter-exchange":"","dead-letter-routing-key":"d"}`: 0,
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintf(w, "[{%s}]", fields) }))
		t.Cleanup(api.Close)
		management, err := url.Parse(api.URL)
		require.NoError(t, err)

		found := checkDeadLetters(t.Context(), Options{AMQP: &url.URL{}, Management: management, Policy: jobsWith(t, "")})

		assert.Len(t, found, warnings, fields)
		for _, f := range found {
			assert.Equal(t, Warning, f.State)
			assert.Contains(t, f.Do, "docs/dead-letter-queues.md")
		}
	}
}

func TestDefaultExchangeKeepsAJobBeyondItsDeliveryLimit(t *testing.T) {
	q := queue{Policy: queuePolicy{DeadLetter: new(""), DeadLetterKey: "jobs.dead"}}

	found := checkDeliveryLimit("jobs", q, 4, 2, baseRequeues)

	assert.Equal(t, OK, found.State)
	assert.Contains(t, found.Found, `is dead-lettered to the queue "jobs.dead"`)
}

func TestQueueWithoutStatisticsIsJudgedByThePoliciesThatApply(t *testing.T) {
	answers := map[string]string{
		"/api/overview":   `{"rabbitmq_version": "3.13.7"}`,
		"/api/queues//":   `[{"name": "jobs.a", "type": "classic"}, {"name": "jobs.a.dead", "type": "quorum"}]`,
		"/api/bindings//": `[]`,
		"/api/policies//": `[{"name": "keep", "pattern": "a$", "apply-to": "queues", "definition": {"dead-letter-exchange": "d"}}]`,
		"/api/operator-policies//": `[{"name": "ttl", "pattern": "dead", "apply-to": "queues", "definition": {"message-ttl": 1000}},
			{"name": "ha", "pattern": "", "apply-to": "queues", "priority": 1, "definition": {"ha-mode": "all"}}]`,
	}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = fmt.Fprint(w, answers[r.URL.Path]) }))
	t.Cleanup(api.Close)
	management, err := url.Parse(api.URL)
	require.NoError(t, err)

	found := fmt.Sprint(checkDeadLetters(t.Context(), Options{AMQP: &url.URL{}, Management: management, Policy: jobsWith(t, "")}))

	assert.NotContains(t, found, "no dead-letter exchange")
	assert.Contains(t, found, "the operator policy ttl applies to this queue, and the setting message-ttl can delete")
}
