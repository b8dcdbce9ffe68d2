package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
)

// QueuePair names a job queue and its dead-letter queue. An empty Dead means QUEUE.dead.
type QueuePair struct{ Queue, Dead string }

func (r QueuePair) dead() string { return cmp.Or(r.Dead, DeadQueue(r.Queue)) }

// Facts is a read-only view of one virtual host, through the management API or rabbitmqctl. It
// loads what it is asked for and caches it. It is not safe for concurrent use.
type Facts struct {
	vhost  string
	source source
}

// source is a backend of [Facts]. Its methods only report what the broker has; the rules are in
// Facts.
type source interface {
	// queue fails with [ErrNoQueue] if the queue does not exist.
	queue(ctx context.Context, name string, need detail) (Queue, error)
	// exchange fails with errNotFound if the exchange does not exist.
	exchange(ctx context.Context, name string) (exchange, error)
	// upstreamExchange is exchange, but may also fail with errNotFound if no bindings lead from the
	// exchange to a job queue.
	upstreamExchange(ctx context.Context, name string) (exchange, error)
	policies(ctx context.Context) (Policies, error)
}

// detail says how much a caller needs to know about a queue.
type detail uint8

const (
	// declaration is the type and the arguments.
	declaration detail = iota
	// cachedState adds the messages and the consumers, as they were first read.
	cachedState
	// currentState reads them again.
	currentState
)

// exchange is an exchange with the bindings whose source it is.
type exchange struct {
	resource
	// Internal is set if clients may not publish to the exchange.
	Internal bool `json:"internal"`
	bindings []Binding
}

func missingQueue(vhost, name string) error {
	return fmt.Errorf("%w %s in %s", ErrNoQueue, name, vhost)
}

// Queue returns a queue as it was first read. It fails with [ErrNoQueue] if there is none.
func (f *Facts) Queue(ctx context.Context, name string) (Queue, error) {
	return f.source.queue(ctx, name, cachedState)
}

// Refresh is [Facts.Queue], but always asks the broker.
func (f *Facts) Refresh(ctx context.Context, name string) (Queue, error) {
	return f.source.queue(ctx, name, currentState)
}

// Count returns the number of ready messages in a queue. It needs the Facts of a [Ctl], because
// the statistics of the management API are several seconds old.
func (f *Facts) Count(ctx context.Context, name string) (int, error) {
	q, err := f.Queue(ctx, name)
	if err != nil {
		return 0, err
	}
	ready, err := strconv.Atoi(q.ready)
	if err != nil {
		return 0, fmt.Errorf("queue %s: does not answer; try again when its nodes are running", name)
	}
	return ready, nil
}

// exists reports whether a queue is declared.
func (f *Facts) exists(ctx context.Context, name string) (bool, error) {
	_, err := f.source.queue(ctx, name, declaration)
	if errors.Is(err, ErrNoQueue) {
		return false, nil
	}
	return err == nil, err
}

// settingsOf returns the type and the arguments of a queue, with the policies that may apply to it.
func (f *Facts) settingsOf(ctx context.Context, name string) (queueSettings, error) {
	q, err := f.source.queue(ctx, name, declaration)
	if err != nil {
		return queueSettings{}, err
	}
	policies, err := f.source.policies(ctx)
	return policies.settingsOf(q), err
}
