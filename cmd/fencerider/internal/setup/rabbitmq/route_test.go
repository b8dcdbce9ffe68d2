package rabbitmq

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/couch/client"
)

func TestRouteMustLeadEachJobToItsDeadQueueAlone(t *testing.T) {
	to := func(queue, key string) Binding {
		return Binding{Destination: queue, DestinationType: "queue", RoutingKey: key}
	}
	const unsure, further = "no binding is guaranteed to route", "may be routed to"
	for name, c := range map[string]struct {
		route deadLetterRoute
		want  string
	}{
		"fanout":                    {deadLetterRoute{"fanout", []Binding{to("dlq", "")}, nil}, ""},
		"fanout to a second queue":  {deadLetterRoute{"fanout", []Binding{to("dlq", ""), to("wait", "")}, nil}, further},
		"fanout to an exchange":     {deadLetterRoute{"fanout", []Binding{{Destination: "dlq", DestinationType: "exchange"}}, nil}, further},
		"no binding":                {deadLetterRoute{"fanout", nil, nil}, unsure},
		"direct with a key":         {deadLetterRoute{"direct", []Binding{to("dlq", "a"), to("other", "b")}, new("a")}, ""},
		"direct with another key":   {deadLetterRoute{"direct", []Binding{to("dlq", "#")}, new("a")}, unsure},
		"direct with the job's key": {deadLetterRoute{"direct", []Binding{to("dlq", "jobs")}, nil}, unsure},
		"topic for all":             {deadLetterRoute{"topic", []Binding{to("dlq", "#")}, nil}, ""},
		"topic with a key":          {deadLetterRoute{"topic", []Binding{to("dlq", "*.dead"), to("other", "mails.#")}, new("jobs.dead")}, ""},
		"topic that may fit twice":  {deadLetterRoute{"topic", []Binding{to("dlq", "#"), to("other", "mails.#")}, nil}, further},
		"headers":                   {deadLetterRoute{"headers", []Binding{to("dlq", "a")}, new("a")}, unsure},
	} {
		err := c.route.checkLeadsOnlyTo("jobs", "dlq")

		if c.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, c.want, name)
		}
	}
}

func TestTopicMatchesWholeWords(t *testing.T) {
	for pattern, want := range map[string]bool{
		"a.b": true, "a.*": true, "#": true, "a.#": true, "a.#.b": true, "#.a.b.#": true,
		"": false, "a": false, "*": false, "a.b.*": false, "a*": false, "a.": false, "a+.b": false,
	} {
		assert.Equal(t, want, topicMatches(pattern, "a.b"), pattern)
	}
}

func TestCheckFollowsTheRouteForAUserWhoIsNoAdministrator(t *testing.T) {
	const jobs, dead, exchange = "/api/queues///jobs", "/api/queues///jobs.dead", "/api/exchanges///jobs.dead-letters"
	for name, c := range map[string]struct{ path, answer, want string }{
		"as keep leaves it":   {"/api/overview", `{}`, ""},
		"no queue of jobs":    {jobs, "", "there is no queue jobs in virtual host /"},
		"no queue of letters": {dead, "", "dead-lettering is not fully configured"},
		"no policy":           {"/api/policies//", `[]`, "no dead-letter exchange is configured"},
		"no exchange":         {exchange, "", "its dead-letter exchange jobs.dead-letters does not exist"},
		"a TTL":               {dead, `{"name": "jobs.dead", "arguments": {"x-message-ttl": 1}}`, "its message-ttl can delete dead-lettered messages"},
		"an argument goes first": {
			jobs, `{"name": "jobs", "arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"}}`, "routed to wait",
		},
	} {
		answers := map[string]string{
			jobs:                       `{"name": "jobs", "vhost": "/"}`,
			dead:                       `{"name": "jobs.dead", "vhost": "/", "type": "quorum"}`,
			"/api/overview":            `{}`,
			"/api/operator-policies//": `[]`,
			"/api/policies//":          `[{"pattern": "^jobs$", "apply-to": "queues", "definition": {"dead-letter-exchange": "jobs.dead-letters"}}]`,
			exchange:                   `{"type": "fanout"}`,

			exchange + "/bindings/source": `[{"destination": "jobs.dead", "destination_type": "queue"}]`,
		}
		answers[c.path] = c.answer
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/api/definitions":
				w.WriteHeader(http.StatusUnauthorized)
			case answers[r.URL.Path] == "":
				w.WriteHeader(http.StatusNotFound)
			default:
				_, _ = io.WriteString(w, answers[r.URL.Path])
			}
		}))
		t.Cleanup(server.Close)
		at, err := url.Parse(server.URL)
		require.NoError(t, err)
		api := client.New(at, client.Options{})
		t.Cleanup(api.Close)

		_, err = Broker{Admin: Management{API: api}, Log: change.Log{Out: io.Discard}}.CheckDeadLetters(t.Context(), "/", "jobs")

		if c.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, c.want, name)
		}
	}
}
