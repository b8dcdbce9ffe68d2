package rabbitmq

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRouteMustLeadEachJobToItsDeadQueueAlone(t *testing.T) {
	to := func(queue, key string) binding {
		return binding{Destination: queue, DestinationType: "queue", RoutingKey: key}
	}
	const unsure, further = "no binding takes each", "may reach"
	for name, c := range map[string]struct {
		route route
		want  string
	}{
		"fanout":                    {route{"fanout", []binding{to("dlq", "")}, nil}, ""},
		"fanout to a second queue":  {route{"fanout", []binding{to("dlq", ""), to("wait", "")}, nil}, further},
		"fanout to an exchange":     {route{"fanout", []binding{{Destination: "dlq", DestinationType: "exchange"}}, nil}, further},
		"no binding":                {route{"fanout", nil, nil}, unsure},
		"direct with a key":         {route{"direct", []binding{to("dlq", "a"), to("other", "b")}, new("a")}, ""},
		"direct with another key":   {route{"direct", []binding{to("dlq", "#")}, new("a")}, unsure},
		"direct with the job's key": {route{"direct", []binding{to("dlq", "jobs")}, nil}, unsure},
		"topic for all":             {route{"topic", []binding{to("dlq", "#")}, nil}, ""},
		"topic with a key":          {route{"topic", []binding{to("dlq", "*.dead"), to("other", "mails.#")}, new("jobs.dead")}, ""},
		"topic that may fit twice":  {route{"topic", []binding{to("dlq", "#"), to("other", "mails.#")}, nil}, further},
		"headers":                   {route{"headers", []binding{to("dlq", "a")}, new("a")}, unsure},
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
