package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
)

// QueuePair names a job queue and its dead-letter queue. If Dead is empty, the dead-letter queue is
// Queue + ".dead".
type QueuePair struct{ Queue, Dead string }

func (r QueuePair) dead() string { return cmp.Or(r.Dead, DeadQueue(r.Queue)) }

// Facts is a read-only view of one RabbitMQ virtual host, backed by the management API or
// rabbitmqctl. It loads data on demand and caches it. It is not safe for concurrent use.
type Facts struct {
	vhost  string
	source source
}

// source is a backend that reads queues, exchanges and policies for [Facts]. It only fetches data,
// and leaves all interpretation to Facts.
type source interface {
	// queue returns the named queue, or [ErrNoQueue] if it doesn't exist.
	queue(ctx context.Context, name string, need detail) (Queue, error)
	// exchange returns the named exchange, or errNotFound if it doesn't exist.
	exchange(ctx context.Context, name string) (exchange, error)
	// upstreamExchange is like the exchange method, but may also return errNotFound for an existing
	// exchange that doesn't route to any job queue.
	upstreamExchange(ctx context.Context, name string) (exchange, error)
	policies(ctx context.Context) (Policies, error)
	// permissions returns the permissions of each user of the virtual host, or errOtherBackend if the
	// list could be incomplete.
	permissions(ctx context.Context) ([]permission, error)
}

// detail selects how much information about a queue a caller needs, and how fresh it must be.
type detail uint8

const (
	// declaration requests only the queue's type and arguments.
	declaration detail = iota
	// cachedState also requests the queue's message counts and consumers, which may come from the
	// cache.
	cachedState
	// currentState requests the queue's message counts and consumers, bypassing the cache.
	currentState
)

// exchange is a RabbitMQ exchange together with its outgoing bindings.
type exchange struct {
	resource
	// Internal is set if clients may not publish to the exchange.
	Internal bool `json:"internal"`
	bindings []Binding
}

func missingQueue(vhost, name string) error {
	return fmt.Errorf("%w %s in virtual host %s", ErrNoQueue, name, vhost)
}

// Queue returns the named queue, from the cache if it has been read before. It returns [ErrNoQueue]
// if the queue doesn't exist.
func (f *Facts) Queue(ctx context.Context, name string) (Queue, error) {
	return f.source.queue(ctx, name, cachedState)
}

// Refresh is like [Facts.Queue], but bypasses the cache.
func (f *Facts) Refresh(ctx context.Context, name string) (Queue, error) {
	return f.source.queue(ctx, name, currentState)
}

// Count returns the number of ready messages in a queue. It works only with the rabbitmqctl
// backend, because the management API's statistics are several seconds old.
func (f *Facts) Count(ctx context.Context, name string) (int, error) {
	q, err := f.Queue(ctx, name)
	if err != nil {
		return 0, err
	}
	ready, err := strconv.Atoi(q.ready)
	if err != nil {
		return 0, fmt.Errorf("queue %s is not responding; try again when the RabbitMQ nodes that host it are running", name)
	}
	return ready, nil
}

// exists reports whether the named queue exists in the virtual host.
func (f *Facts) exists(ctx context.Context, name string) (bool, error) {
	_, err := f.source.queue(ctx, name, declaration)
	if errors.Is(err, ErrNoQueue) {
		return false, nil
	}
	return err == nil, err
}

// settingsOf returns a queue's type and arguments, and the policies that may apply to the queue.
func (f *Facts) settingsOf(ctx context.Context, name string) (queueSettings, error) {
	q, err := f.source.queue(ctx, name, declaration)
	if err != nil {
		return queueSettings{}, err
	}
	policies, err := f.source.policies(ctx)
	return policies.settingsOf(q), err
}
