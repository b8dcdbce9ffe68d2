package app

import (
	"context"
	"sync/atomic"
	"time"
)

// handshakeEvery is how long the readiness check trusts a successful handshake with RabbitMQ before
// it performs another. Handshakes are kept infrequent because RabbitMQ logs each one.
const handshakeEvery = 10 * time.Second

// brokerCheck is the readiness check for RabbitMQ. It requires an AMQP reply and not just an open
// port, because a frozen node or a load balancer with no backend also accepts connections. It is
// safe for concurrent use.
type brokerCheck struct {
	// dial only opens a connection to RabbitMQ. greet also starts an AMQP handshake.
	dial, greet func(ctx context.Context) error
	login       func(ctx context.Context) (refused bool, err error)

	// lastReply is when RabbitMQ last answered a probe's handshake. It is reset to nil when a
	// connection attempt fails.
	lastReply atomic.Pointer[time.Time]
	// loginAccepted is true if the most recent login to RabbitMQ succeeded.
	loginAccepted atomic.Bool
}

// probe returns nil if RabbitMQ's port accepts connections and RabbitMQ has answered a handshake
// within the last handshakeEvery. It performs a new handshake when one is due.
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

// handshake checks that RabbitMQ responds to AMQP. If the previous login succeeded, it performs a
// full login, because RabbitMQ logs a warning for every handshake that is left unfinished.
func (b *brokerCheck) handshake(ctx context.Context) error {
	if b.loginAccepted.Load() {
		if _, err := b.tryLogin(ctx); err == nil {
			return nil
		}
	}
	return b.greet(ctx)
}

// tryLogin logs in to RabbitMQ with the sidecar's own credentials, and remembers whether that
// succeeded.
func (b *brokerCheck) tryLogin(ctx context.Context) (refused bool, err error) {
	refused, err = b.login(ctx)
	b.loginAccepted.Store(err == nil && !refused)
	return refused, err
}
