package rabbitmq

import (
	"slices"
	"strings"
)

// Bindings maps each exchange name to that exchange's outgoing bindings. `fencerider doctor` and
// [Facts.FindDeadQueue] use it to find the queues that a dead-letter exchange routes to.
type Bindings map[string][]Binding

// mayRoute reports whether the binding might match a routing key. An empty key means that the
// routing key is unknown. The exchange type isn't known here, so a binding with an empty binding
// key is assumed to match everything, as on a fanout exchange.
func (b Binding) mayRoute(key string) bool {
	if key == "" || b.RoutingKey == "" || b.RoutingKey == key {
		return true
	}
	return strings.ContainsAny(b.RoutingKey, "*#") && topicMatches(b.RoutingKey, key)
}

// Destinations returns the sorted names of the queues to which an exchange may route a message with
// the given routing key, directly or through other exchanges. An empty key stands for any routing
// key.
func (all Bindings) Destinations(exchange, key string) (queues []string) {
	switch {
	case exchange == "" && key == "":
		return nil
	case exchange == "":
		return []string{key}
	}
	passed := map[string]bool{exchange: true}
	for pending := []string{exchange}; len(pending) > 0; pending = pending[1:] {
		for _, b := range all[pending[0]] {
			switch {
			case !b.mayRoute(key):
			case b.DestinationType == "queue":
				queues = append(queues, b.Destination)
			case !passed[b.Destination]:
				passed[b.Destination] = true
				pending = append(pending, b.Destination)
			}
		}
	}
	slices.Sort(queues)
	return slices.Compact(queues)
}

// BoundOnlyWith returns a map that is true for each queue whose binding keys are all in keys. When
// services share a dead-letter exchange, this identifies the other services' dead-letter queues,
// because a dead-lettered message keeps its routing key, which is usually the name of its job
// queue.
func (all Bindings) BoundOnlyWith(keys map[string]bool) map[string]bool {
	queues := map[string]bool{}
	for exchange, bindings := range all {
		for _, b := range bindings {
			if soFar, seen := queues[b.Destination]; exchange != "" && b.DestinationType == "queue" {
				queues[b.Destination] = keys[b.RoutingKey] && (soFar || !seen)
			}
		}
	}
	return queues
}
