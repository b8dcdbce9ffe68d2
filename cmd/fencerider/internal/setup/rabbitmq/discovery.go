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

// ErrNoDeadQueue says that a job queue has neither QUEUE.dead nor a single dead-letter queue of the
// user's own.
var ErrNoDeadQueue = errors.New("there is no queue")

// errCustomExchange marks an [ErrNoDeadQueue] that `dead-letters keep` cannot fix.
var errCustomExchange = errors.New("the queue has its own dead-letter exchange")

// The search stops at these numbers, because it reads each exchange and each queue separately.
const (
	maxExchanges  = 10
	maxCandidates = 50
)

// DeadQueueChoice is the dead-letter queue Name of the job queue Queue.
type DeadQueueChoice struct {
	Queue, Name string
	// IsCustom is set if Name was found behind the user's own dead-letter exchange. It may then also
	// hold the messages of other queues.
	IsCustom bool
}

// Notice returns the line with which a command says that it uses the user's own queue.
func (c DeadQueueChoice) Notice() string {
	return display.Printable(fmt.Sprintf("queue %s: using the dead-letter queue %s, which is behind its dead-letter exchange", c.Queue, c.Name))
}

// FindDeadQueue returns QUEUE.dead if that exists, or else the only queue that stores what the
// user's own dead-letter exchange receives from the job queue. If there is neither, the error wraps
// [ErrNoDeadQueue] and says what to do.
func (f *Facts) FindDeadQueue(ctx context.Context, queue string) (DeadQueueChoice, error) {
	choice := DeadQueueChoice{Queue: queue, Name: DeadQueue(queue)}
	if exists, err := f.exists(ctx, choice.Name); exists || err != nil {
		return choice, err
	}
	// A wrong management URL shows no queue either, and the policies tell that apart.
	if _, err := f.source.policies(ctx); err != nil {
		return choice, err
	}
	missing := fmt.Errorf("%w %s in %s", ErrNoDeadQueue, choice.Name, f.vhost)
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
		return choice, fmt.Errorf("%w; name the queue of jobs, and not that of its dead letters", missing)
	case err != nil:
		return choice, fmt.Errorf("%w; nor is there a queue %s, so check that name; the id of a letter needs --id. "+
			"For a new queue, fencerider dead-letters keep creates it", missing, queue)
	default:
		return choice, fmt.Errorf("%w; fencerider dead-letters keep creates it", missing)
	}

	const manual = "see docs/dead-letters.md#your-own-dead-letter-exchange"
	found, err := f.customDeadQueues(ctx, queue, jobs)
	switch {
	case err != nil:
		return choice, fmt.Errorf("%w; %w, so name the queue behind it with --dead-queue: %w", missing, errCustomExchange, err)
	case len(found) == 0:
		return choice, fmt.Errorf("%w; %w, but no queue that stores its rejected jobs was found behind it. "+
			"If there is one, name it with --dead-queue; %s", missing, errCustomExchange, manual)
	case len(found) > 1:
		return choice, fmt.Errorf("%w; %w, which leads to several queues (%s). Name one with --dead-queue; %s",
			missing, errCustomExchange, strings.Join(found, ", "), manual)
	}
	return DeadQueueChoice{Queue: queue, Name: found[0], IsCustom: true}, nil
}

// DeadLetterDestinations returns the queues to which a queue may dead-letter its messages, including delay
// queues and the queue itself. It fails with [ErrNoQueue] if the queue does not exist.
func (f *Facts) DeadLetterDestinations(ctx context.Context, queue string) ([]string, error) {
	s, err := f.settingsOf(ctx, queue)
	if err != nil {
		return nil, err
	}
	names, _, err := f.destinationsOf(ctx, s)
	return names, err
}

// destinationsOf also returns the bindings on the way, if each message keeps its own routing key.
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

// customDeadQueues returns the queues in which the rejected jobs of a queue may stay.
func (f *Facts) customDeadQueues(ctx context.Context, queue string, jobs queueSettings) (found []string, err error) {
	receivers, byOwnKey, err := f.destinationsOf(ctx, jobs)
	if err != nil {
		return nil, err
	}
	if len(receivers) > maxCandidates {
		return nil, fmt.Errorf("it leads to more than %d queues", maxCandidates)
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
		// A queue that passes its messages on when they expire only delays a retry.
		if isDelay := s.isSet(exchangeKey) && s.isSet("message-ttl"); err == nil && !isDelay {
			found = append(found, name)
		}
	}
	return found, nil
}

// bindingsFrom reads the bindings that a dead-lettered message may take from an exchange on. key is
// nil if each job keeps its own routing key.
func (f *Facts) bindingsFrom(ctx context.Context, first string, key *string) (Bindings, error) {
	all := Bindings{}
	for pending := []string{first}; len(pending) > 0; pending = pending[1:] {
		name := pending[0]
		if _, isRead := all[name]; isRead || name == "" {
			continue
		}
		if len(all) == maxExchanges {
			return nil, fmt.Errorf("it leads through more than %d exchanges", maxExchanges)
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
				b.RoutingKey = "" // the exchange does not compare it with the routing key
			}
			all[name] = append(all[name], b)
			if b.DestinationType == "exchange" {
				pending = append(pending, b.Destination)
			}
		}
	}
	return all, nil
}

// destinationsOfOthers returns the queues that are bound only with the names of other job queues.
func (f *Facts) destinationsOfOthers(ctx context.Context, queue string, all Bindings) (map[string]bool, error) {
	others := map[string]bool{"": false, queue: false}
	for _, bindings := range all {
		for _, b := range bindings {
			if _, isKnown := others[b.RoutingKey]; isKnown {
				continue
			}
			if len(others) > maxCandidates {
				return nil, fmt.Errorf("it has more than %d binding keys", maxCandidates)
			}
			s, err := f.settingsOf(ctx, b.RoutingKey)
			if err != nil && !errors.Is(err, ErrNoQueue) {
				return nil, err
			}
			// A dead-letter queue is often bound with its own name, and a policy for all queues
			// can give it a dead-letter exchange.
			others[b.RoutingKey] = s.isSet(exchangeKey) && b.RoutingKey != b.Destination
		}
	}
	return all.BoundOnlyWith(others), nil
}
