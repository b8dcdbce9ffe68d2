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
	read := f.upstreamExchanges(ctx)
	return func(first string, keys []string) bool {
		isReached := false
		route := []string{first}
		for i := 0; i < len(route); i++ {
			x := read(route[i])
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

// Reaches returns a function that reports whether bindings lead from an exchange to queue for a
// routing key. The message may reach other queues as well. Every binding is assumed to match on an
// exchange that routes by something else than the key, such as a headers exchange.
func (f *Facts) Reaches(ctx context.Context, queue string) func(exchange, key string) bool {
	read := f.upstreamExchanges(ctx)
	return func(first, key string) bool {
		route := []string{first}
		for i := 0; i < len(route); i++ {
			x := read(route[i])
			matching := x.bindings
			if x.Type == "direct" || x.Type == "topic" {
				matching = x.bindingsFor([]string{key})
			}
			for _, b := range matching {
				if b.DestinationType == "queue" && b.Destination == queue {
					return true
				}
				if b.DestinationType != "queue" && !slices.Contains(route, b.Destination) {
					route = append(route, b.Destination)
				}
			}
		}
		return false
	}
}

// upstreamExchanges returns a function that reads each exchange only once. An exchange that can't
// be read has no bindings.
func (f *Facts) upstreamExchanges(ctx context.Context) func(name string) exchange {
	known := map[string]exchange{}
	return func(name string) exchange {
		x, isKnown := known[name]
		if !isKnown {
			var err error
			if x, err = f.source.upstreamExchange(ctx, name); err != nil {
				x = exchange{}
			}
			known[name] = x
		}
		return x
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
