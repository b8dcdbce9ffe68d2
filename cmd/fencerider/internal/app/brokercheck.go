package app

import (
	"context"
	"sync/atomic"
	"time"
)

// handshakeEvery is how long a reply of RabbitMQ counts for readiness. RabbitMQ logs every handshake.
const handshakeEvery = 10 * time.Second

// brokerCheck is the readiness check of RabbitMQ. An open port is not enough, because a frozen node and a load
// balancer without a node accept connections, too. It is safe for concurrent use.
type brokerCheck struct {
	// dial only connects, and greet begins a handshake.
	dial, greet func(ctx context.Context) error
	login       func(ctx context.Context) (refused bool, err error)

	// lastReply is the time of the last reply, or nil after a failure.
	lastReply atomic.Pointer[time.Time]
	// loginAccepted is set if the last login has succeeded.
	loginAccepted atomic.Bool
}

// probe returns nil if the port is open, and RabbitMQ has replied there recently.
func (b *brokerCheck) probe(ctx context.Context) error {
	if err := b.dial(ctx); err != nil {
		b.lastReply.Store(nil)
		return err
	}
	if last := b.lastReply.Load(); last != nil && time.Since(*last) < handshakeEvery {
		return nil
	}
	if err := b.handshake(ctx); err != nil {
		return err
	}
	b.lastReply.Store(new(time.Now()))
	return nil
}

// handshake prefers a login that is known to work, because RabbitMQ logs a warning for an unfinished handshake.
func (b *brokerCheck) handshake(ctx context.Context) error {
	if b.loginAccepted.Load() {
		if _, err := b.tryLogin(ctx); err == nil {
			return nil
		}
	}
	return b.greet(ctx)
}

// tryLogin logs in with the sidecar's own user.
func (b *brokerCheck) tryLogin(ctx context.Context) (refused bool, err error) {
	refused, err = b.login(ctx)
	b.loginAccepted.Store(err == nil && !refused)
	return refused, err
}
