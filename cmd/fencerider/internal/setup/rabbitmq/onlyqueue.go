package rabbitmq

import (
	"context"
	"slices"
	"strings"
)

// ReachesOnly returns a function that reports whether a client's message to an exchange, with some
// routing keys, is certain to reach a queue and no other. The function reads each exchange once.
//
// It reports false if an exchange on the route cannot be read, or is not a direct, topic or fanout
// exchange. It also reports false if no binding of such an exchange matches, because RabbitMQ would
// then use an alternate exchange.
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

// bindingsFor returns the bindings that match any of some routing keys. It returns none for an
// exchange that doesn't route by keys alone.
func (x exchange) bindingsFor(keys []string) (matching []Binding) {
	for _, b := range x.bindings {
		if slices.ContainsFunc(keys, func(key string) bool {
			// The prefix rules out most patterns, and is much faster than topicMatches.
			prefix := b.RoutingKey[:strings.IndexAny(b.RoutingKey+"#", "*#")]
			return x.Type == "fanout" || x.Type == "direct" && b.RoutingKey == key ||
				x.Type == "topic" && strings.HasPrefix(key+".", prefix) && topicMatches(b.RoutingKey, key)
		}) {
			matching = append(matching, b)
		}
	}
	return matching
}
