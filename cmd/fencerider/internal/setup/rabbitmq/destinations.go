package rabbitmq

import (
	"slices"
	"strings"
)

// Bindings has bindings by the names of their source exchanges. `doctor` and [Facts.FindDeadQueue]
// use it to find the queues behind a dead-letter exchange.
type Bindings map[string][]Binding

// mayRoute reports whether a binding may take a routing key, which is empty if it is not known.
// The type of the exchange is not known either, so a binding without a key counts as that of a
// fanout exchange.
func (b Binding) mayRoute(key string) bool {
	if key == "" || b.RoutingKey == "" || b.RoutingKey == key {
		return true
	}
	return strings.ContainsAny(b.RoutingKey, "*#") && topicMatches(b.RoutingKey, key)
}

// Destinations returns the sorted names of the queues to which an exchange may route a key, also
// through other exchanges. An empty key stands for any key.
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

// BoundOnlyWith returns the queues whose binding keys are all in a set. When services share a
// dead-letter exchange, this finds the dead-letter queues of the other services: a dead-lettered
// message keeps its routing key, which usually is the name of its job queue.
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
