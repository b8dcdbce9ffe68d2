package rabbitmq

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// CheckDeadLetterRoute returns an error unless every job rejected from queue is routed only to the
// dead-letter queue dead, regardless of its routing key, and can't expire or be dropped there. It
// doesn't require administrator access.
func (f *Facts) CheckDeadLetterRoute(ctx context.Context, queue, dead string) error {
	jobs, err := f.settingsOf(ctx, queue)
	if err != nil {
		return err
	}
	deadSettings, err := f.settingsOf(ctx, dead)
	switch {
	case errors.Is(err, ErrNoQueue) && dead == DeadQueue(queue):
		return fmt.Errorf("queue %s: %w", queue, ErrDeadLettersNotConfigured)
	case errors.Is(err, ErrNoQueue):
		return fmt.Errorf("queue %s does not exist in virtual host %s; check --dead-queue", dead, f.vhost)
	case err != nil:
		return err
	case jobs.queueType == "stream":
		return fmt.Errorf("queue %s: only classic and quorum queues support dead-lettering", queue)
	}
	for _, key := range removalKeys {
		if len(deadSettings.values(key)) > 0 {
			return fmt.Errorf("queue %s: its %s can delete dead-lettered messages; remove that limit", dead, key)
		}
	}

	r, err := f.routeOf(ctx, jobs)
	if err != nil {
		return fmt.Errorf("queue %s: %w", queue, err)
	}
	return r.checkLeadsOnlyTo(queue, dead)
}

// DeadLettersKey reports whether a job that queue rejects is certain to be routed to the dead-letter
// queue dead if key is the job's only routing key. It returns false if a lookup fails.
func (f *Facts) DeadLettersKey(ctx context.Context, queue, dead, key string) bool {
	jobs, err := f.settingsOf(ctx, queue)
	if err != nil {
		return false
	}
	r, err := f.routeOf(ctx, jobs)
	r.key = cmp.Or(r.key, &key)
	return err == nil && slices.ContainsFunc(r.bindings, func(b Binding) bool {
		each, _ := r.matches(b)
		return each && b.DestinationType == "queue" && b.Destination == dead
	})
}

// deadLetterRoute describes how a queue's dead-letter exchange routes rejected jobs.
type deadLetterRoute struct {
	exchangeType string
	bindings     []Binding
	// key is the queue's dead-letter routing key, or nil if dead-lettered jobs keep their original
	// routing keys.
	key *string
}

// deadLetterAddress returns the queue's dead-letter exchange and dead-letter routing key. Each is
// nil if it isn't configured.
func (s queueSettings) deadLetterAddress() (exchange, routingKey *string, err error) {
	applying, isCertain := s.users.only()
	// text returns the string value of a policy key, or nil if it isn't set. A queue argument takes
	// precedence over the policy.
	text := func(key string) (value *string) {
		given := s.arguments["x-"+key]
		if given == nil {
			given = applying.Keys[key]
			if !isCertain && len(s.users.values(key)) > 0 {
				err = fmt.Errorf("cannot determine which policy sets the queue's %s; check the policies' priorities and patterns", key)
			}
		}
		_ = json.Unmarshal(given, &value) // RabbitMQ accepts only strings for these keys
		return value
	}
	exchange, routingKey = text(exchangeKey), text("dead-letter-routing-key")
	return exchange, routingKey, err
}

func (f *Facts) routeOf(ctx context.Context, jobs queueSettings) (deadLetterRoute, error) {
	exchange, key, err := jobs.deadLetterAddress()
	r := deadLetterRoute{key: key}
	switch {
	case err != nil:
		return r, err
	case exchange == nil:
		return r, errors.New("no dead-letter exchange is configured")
	case *exchange == "" && r.key != nil:
		r.exchangeType = "direct"
		r.bindings = []Binding{{Destination: *r.key, DestinationType: "queue", RoutingKey: *r.key}}
		return r, nil
	case *exchange == "":
		return r, nil
	}

	x, err := f.source.exchange(ctx, *exchange)
	if errors.Is(err, errNotFound) {
		return r, fmt.Errorf("its dead-letter exchange %s does not exist", *exchange)
	}
	r.exchangeType, r.bindings = x.Type, x.bindings
	return r, err
}

// matches reports whether binding b is certain to match every rejected job (each), and whether it
// might match at least one (some).
func (r deadLetterRoute) matches(b Binding) (each, some bool) {
	switch {
	case r.exchangeType == "fanout", r.exchangeType == "topic" && b.RoutingKey == "#":
		return true, true
	case r.exchangeType == "direct" && r.key != nil:
		each = b.RoutingKey == *r.key
		return each, each
	case r.exchangeType == "topic" && r.key != nil:
		each = topicMatches(b.RoutingKey, *r.key)
		return each, each
	}
	return false, true
}

func (r deadLetterRoute) checkLeadsOnlyTo(queue, dead string) error {
	isKept := false
	for _, b := range r.bindings {
		each, some := r.matches(b)
		if b.DestinationType == "queue" && b.Destination == dead {
			isKept = isKept || each
		} else if some {
			return fmt.Errorf("queue %s: a rejected job may be routed to %s, which could drop the job or send it back to the queue",
				queue, b.Destination)
		}
	}
	if !isKept {
		return fmt.Errorf("queue %s: no binding is guaranteed to route every rejected job to the dead-letter queue %s", queue, dead)
	}
	return nil
}

// topicMatches reports whether a topic exchange's binding pattern matches a routing key. An empty
// pattern or routing key counts as zero words, not as one empty word.
func topicMatches(pattern, key string) bool {
	if pattern == "" {
		return key == ""
	}
	expression := "(?s)^"
	for word := range strings.SplitSeq(pattern, ".") {
		switch word {
		case "#":
			expression += `(\..*)?`
		case "*":
			expression += `\.[^.]*`
		default:
			expression += `\.` + regexp.QuoteMeta(word)
		}
	}
	if key != "" {
		key = "." + key
	}
	matches, _ := regexp.MatchString(expression+"$", key) // always compiles, because the words are quoted
	return matches
}
