package rabbitmq

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
)

// ErrNoDeadQueue means that no dead-letter queue was found for a job queue: QUEUE.dead doesn't
// exist, and no user-configured dead-letter exchange leads to exactly one suitable queue.
var ErrNoDeadQueue = errors.New("there is no queue")

// errCustomExchange accompanies [ErrNoDeadQueue] if the job queue has a user-configured dead-letter
// exchange. Running `dead-letters keep` doesn't help in that case.
var errCustomExchange = errors.New("the job queue has its own dead-letter exchange")

// Limits on the search for a user-configured dead-letter queue, which needs a separate request for
// every exchange and queue that it visits.
const (
	maxExchanges  = 10
	maxCandidates = 50
)

// DeadQueueChoice identifies the dead-letter queue (Name) that was chosen for a job queue (Queue).
type DeadQueueChoice struct {
	Queue, Name string
	// IsCustom is set if the dead-letter queue was found by following a user-configured dead-letter
	// exchange. Such a queue may also contain messages from other job queues.
	IsCustom bool
}

// Notice returns the line that a command prints to tell the operator which user-configured
// dead-letter queue it is using.
func (c DeadQueueChoice) Notice() string {
	return display.Printable(fmt.Sprintf("queue %s: using the dead-letter queue %s, which its dead-letter exchange routes to",
		c.Queue, c.Name))
}

// FindDeadQueue returns the dead-letter queue of a job queue. It chooses QUEUE.dead if that queue
// exists. Otherwise it follows the job queue's user-configured dead-letter exchange, which must
// lead to exactly one queue that stores the messages. If neither is found, the error wraps
// [ErrNoDeadQueue] and tells the operator what to do.
func (f *Facts) FindDeadQueue(ctx context.Context, queue string) (DeadQueueChoice, error) {
	choice := DeadQueueChoice{Queue: queue, Name: DeadQueue(queue)}
	if exists, err := f.exists(ctx, choice.Name); exists || err != nil {
		return choice, err
	}
	// A wrong management URL produces the same 404 as a missing queue. Read the policies to tell
	// the two cases apart.
	if _, err := f.source.policies(ctx); err != nil {
		return choice, err
	}
	missing := fmt.Errorf("%w %s in virtual host %s", ErrNoDeadQueue, choice.Name, f.vhost)
	jobs, err := f.settingsOf(ctx, queue)
	if err != nil && !errors.Is(err, ErrNoQueue) {
		return choice, err
	}
	isOwn := func(value json.RawMessage) bool {
		var exchange string
		return json.Unmarshal(value, &exchange) == nil && exchange != deadLetterExchange(queue)
	}
	switch {
	case slices.ContainsFunc(jobs.values(exchangeKey), isOwn):
	case strings.HasSuffix(queue, DeadQueue("")):
		return choice, fmt.Errorf("%w; pass the name of the job queue, not the name of its dead-letter queue", missing)
	case err != nil:
		return choice, fmt.Errorf("%w; the job queue %s does not exist either, so check its name (to pass a message ID, use --id). "+
			"For a new job queue, run `fencerider dead-letters keep` to create the dead-letter queue", missing, queue)
	default:
		return choice, fmt.Errorf("%w; run `fencerider dead-letters keep` to create the dead-letter queue", missing)
	}

	const manual = "see docs/dead-letter-queues.md#use-your-own-dead-letter-exchange"
	found, err := f.customDeadQueues(ctx, queue, jobs)
	switch {
	case err != nil:
		return choice, fmt.Errorf("%w; %w, but the search for its dead-letter queue failed: %w. Specify the queue with --dead-queue",
			missing, errCustomExchange, err)
	case len(found) == 0:
		return choice, fmt.Errorf("%w; %w, but that exchange routes to no queue that stores rejected jobs. "+
			"If such a queue exists, specify it with --dead-queue; %s", missing, errCustomExchange, manual)
	case len(found) > 1:
		return choice, fmt.Errorf("%w; %w, which routes to several queues (%s). Choose one with --dead-queue; %s",
			missing, errCustomExchange, strings.Join(found, ", "), manual)
	}
	return DeadQueueChoice{Queue: queue, Name: found[0], IsCustom: true}, nil
}

// DeadLetterDestinations returns every queue to which the given queue may dead-letter messages,
// which can include delay queues and the queue itself. It returns [ErrNoQueue] if the queue doesn't
// exist.
func (f *Facts) DeadLetterDestinations(ctx context.Context, queue string) ([]string, error) {
	s, err := f.settingsOf(ctx, queue)
	if err != nil {
		return nil, err
	}
	names, _, err := f.destinationsOf(ctx, s)
	return names, err
}

// destinationsOf returns the queues to which a queue with settings s may dead-letter messages. If
// the queue has no dead-letter routing key, its messages keep their original routing keys. Only in
// that case, byOwnKey holds the bindings along the route.
func (f *Facts) destinationsOf(ctx context.Context, s queueSettings) (names []string, byOwnKey Bindings, err error) {
	exchange, key, err := s.deadLetterAddress()
	if err != nil || exchange == nil {
		return nil, nil, err
	}
	bindings, err := f.bindingsFrom(ctx, *exchange, key)
	if key != nil {
		return bindings.Destinations(*exchange, *key), nil, err
	}
	return bindings.Destinations(*exchange, ""), bindings, err
}

// customDeadQueues returns the queues that may store the jobs rejected from queue, by following its
// user-configured dead-letter exchange.
func (f *Facts) customDeadQueues(ctx context.Context, queue string, jobs queueSettings) (found []string, err error) {
	receivers, byOwnKey, err := f.destinationsOf(ctx, jobs)
	if err != nil {
		return nil, err
	}
	if len(receivers) > maxCandidates {
		return nil, fmt.Errorf("the exchange routes to more than %d queues", maxCandidates)
	}
	foreign, err := f.destinationsOfOthers(ctx, queue, byOwnKey)
	if err != nil {
		return nil, err
	}
	for _, name := range receivers {
		if name == queue || foreign[name] {
			continue
		}
		s, err := f.settingsOf(ctx, name)
		if err != nil && !errors.Is(err, ErrNoQueue) {
			return nil, err
		}
		// Skip delay queues, which have both a TTL and a dead-letter exchange and hold a job only
		// until its retry.
		if isDelay := s.isSet(exchangeKey) && s.isSet("message-ttl"); err == nil && !isDelay {
			found = append(found, name)
		}
	}
	return found, nil
}

// bindingsFrom returns the bindings that a dead-lettered message might follow, starting at the
// exchange named first. key is the dead-letter routing key, or nil if messages keep their original
// routing keys.
func (f *Facts) bindingsFrom(ctx context.Context, first string, key *string) (Bindings, error) {
	all := Bindings{}
	for pending := []string{first}; len(pending) > 0; pending = pending[1:] {
		name := pending[0]
		if _, isRead := all[name]; isRead || name == "" {
			continue
		}
		if len(all) == maxExchanges {
			return nil, fmt.Errorf("the route passes through more than %d exchanges", maxExchanges)
		}
		x, err := f.source.exchange(ctx, name)
		if errors.Is(err, errNotFound) {
			return nil, fmt.Errorf("the exchange %s does not exist", name)
		} else if err != nil {
			return nil, err
		}
		all[name] = nil
		for _, b := range x.bindings {
			if _, mayTake := (deadLetterRoute{exchangeType: x.Type, key: key}).matches(b); !mayTake {
				continue
			}
			if x.Type != "direct" && x.Type != "topic" {
				b.RoutingKey = "" // this exchange type doesn't match on binding keys
			}
			all[name] = append(all[name], b)
			if b.DestinationType == "exchange" {
				pending = append(pending, b.Destination)
			}
		}
	}
	return all, nil
}

// destinationsOfOthers identifies the dead-letter queues that belong to other job queues, because
// all of their binding keys are names of other job queues.
func (f *Facts) destinationsOfOthers(ctx context.Context, queue string, all Bindings) (map[string]bool, error) {
	others := map[string]bool{"": false, queue: false}
	for _, bindings := range all {
		for _, b := range bindings {
			if _, isKnown := others[b.RoutingKey]; isKnown {
				continue
			}
			if len(others) > maxCandidates {
				return nil, fmt.Errorf("the route has more than %d binding keys", maxCandidates)
			}
			s, err := f.settingsOf(ctx, b.RoutingKey)
			if err != nil && !errors.Is(err, ErrNoQueue) {
				return nil, err
			}
			// Treat a binding key as a job queue's name if the queue with that name has a
			// dead-letter exchange. Skip a binding whose key is the name of its own destination
			// queue. Dead-letter queues are often bound that way, and a catch-all policy can give
			// them a dead-letter exchange too.
			others[b.RoutingKey] = s.isSet(exchangeKey) && b.RoutingKey != b.Destination
		}
	}
	return all.BoundOnlyWith(others), nil
}
