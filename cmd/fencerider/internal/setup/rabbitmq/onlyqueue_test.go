package rabbitmq

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReachesOnlyIsFalseWhenUncertain(t *testing.T) {
	// Each binding is its key, the type of its destination, and that destination.
	with := func(kind string, isInternal bool, bindings ...string) *exchange {
		x := &exchange{resource: resource{Type: kind}, Internal: isInternal}
		for _, b := range bindings {
			parts := strings.Fields(b)
			x.bindings = append(x.bindings, Binding{RoutingKey: parts[0], DestinationType: parts[1], Destination: parts[2]})
		}
		return x
	}
	facts := &Facts{source: &ctlSource{query: query{readsUpstream: true}, current: &snapshot{exchanges: map[string]*exchange{
		"topic":    with("topic", false, "a.* queue jobs", "*.b queue other"),
		"direct":   with("direct", false, "a queue jobs", "b exchange topic", "b queue jobs", "c exchange internal"),
		"internal": with("fanout", true, "x queue jobs"),
		"headers":  with("headers", false, "a queue jobs"),
		"cycle":    with("fanout", false, "x exchange cycle"),
	}}}}
	reachesOnly := facts.ReachesOnly(t.Context(), "jobs")

	for route, want := range map[string]bool{
		"topic a.a": true, "topic a.b": false, "topic c": false, "topic c a.a": true, "topic a.a c.b": false,
		"direct a": true, "direct c": true, "internal a": false, "headers a": false, "cycle a": false, "absent a": false,
		"direct b": false, // topic may have an alternate exchange
	} {
		parts := strings.Fields(route)
		assert.Equal(t, want, reachesOnly(parts[0], parts[1:]), route)
	}

	reaches := facts.Reaches(t.Context(), "jobs")
	for route, want := range map[string]bool{
		"topic a.b": true, "topic c.b": false, "direct c": true, "direct d": false, "headers b": true, "cycle a": false, "absent a": false,
	} {
		exchange, key, _ := strings.Cut(route, " ")
		assert.Equal(t, want, reaches(exchange, key), "at least the queue: %s", route)
	}
}
