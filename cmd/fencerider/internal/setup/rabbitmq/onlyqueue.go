package rabbitmq

import (
	"context"
	"slices"
	"strings"
)

// ReachesOnly returns a function that reports whether a message published to an exchange with the
// given routing keys is certain to reach queue and no other queue. The function reads each exchange
// only once.
//
// The function returns false if an exchange along the route can't be read, or isn't a direct, topic
// or fanout exchange. It also returns false if none of an exchange's bindings match, because
// RabbitMQ might then use an alternate exchange.
func (f *Facts) ReachesOnly(ctx context.Context, queue string) func(exchange string, keys []string) bool {
	known := map[string]exchange{}
	return func(first string, keys []string) bool {
		isReached := false
		route := []string{first}
		for i := 0; i < len(route); i++ {
			x, isKnown := known[route[i]]
			if !isKnown {
				var err error
				if x, err = f.source.upstreamExchange(ctx, route[i]); err != nil {
					x = exchange{}
				}
				known[route[i]] = x
			}
			matching := x.bindingsFor(keys)
			if len(matching) == 0 || i == 0 && x.Internal {
				return false
			}
			for _, b := range matching {
				switch {
				case b.DestinationType == "queue" && b.Destination != queue:
					return false
				case b.DestinationType == "queue":
					isReached = true
				case !slices.Contains(route, b.Destination):
					route = append(route, b.Destination)
				}
			}
		}
		return isReached
	}
}

// bindingsFor returns the exchange's bindings that match at least one of the routing keys. It
// returns nil unless the exchange is a direct, topic or fanout exchange.
func (x exchange) bindingsFor(keys []string) (matching []Binding) {
	for _, b := range x.bindings {
		if slices.ContainsFunc(keys, func(key string) bool {
			// Compare the binding's literal prefix first, which rules out most bindings much faster
			// than topicMatches.
			prefix := b.RoutingKey[:strings.IndexAny(b.RoutingKey+"#", "*#")]
			return x.Type == "fanout" || x.Type == "direct" && b.RoutingKey == key ||
				x.Type == "topic" && strings.HasPrefix(key+".", prefix) && topicMatches(b.RoutingKey, key)
		}) {
			matching = append(matching, b)
		}
	}
	return matching
}
