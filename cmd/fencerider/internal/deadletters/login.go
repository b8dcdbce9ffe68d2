package deadletters

import (
	"context"
	"fmt"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// Login holds the AMQP address and the credentials with which a command connects to RabbitMQ.
type Login struct {
	Broker  *upstream.Broker
	Address diagnose.Server
	// IsTemporary is set if the user was created through rabbitmqctl for this command only.
	IsTemporary bool
}

// connect opens an AMQP connection, which is closed when ctx is done. If RabbitMQ refuses a
// temporary user, connect retries briefly, because a new user can take a moment to reach the other
// cluster nodes.
func (l Login) connect(ctx context.Context) (*connection, error) {
	for end := time.Now().Add(releaseTimeout); ; {
		client, err := l.logIn(ctx)
		if err == nil {
			return newConnection(ctx, client), nil
		}
		mayBeEarly := l.IsTemporary && closeCode(err) != 0 && !isConnectionLimit(err)
		if !mayBeEarly || time.Now().After(end) || !retry.Sleep(ctx, 5*pollInterval) {
			return nil, l.explain(ctx, err)
		}
	}
}

func (l Login) logIn(ctx context.Context) (upstream.Client, error) {
	dialing, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	socket, reader, err := l.Broker.Dial(dialing)
	if err != nil {
		return upstream.Client{}, err
	}
	client := upstream.Client{Conn: socket, Reader: reader, FrameMax: maxProperties}
	if err = client.Login(l.Broker.URI); err == nil {
		err = client.OpenChannel(channel)
	}
	if err != nil {
		_ = socket.Close()
	}
	return client, err
}

func isConnectionLimit(err error) bool { return closeReasonContains(err, "connection limit") }

// explain converts a failed connection or login into an error that tells the operator the likely
// cause.
func (l Login) explain(ctx context.Context, err error) error {
	switch uri := l.Broker.URI; {
	case closeCode(err) == 0 || ctx.Err() != nil:
		return l.Address.Unreachable(ctx, err)
	case isConnectionLimit(err):
		return fmt.Errorf("RabbitMQ's connection limit is reached in virtual host %s, and this command needs two connections; "+
			"raise max-connections for the virtual host or the user", uri.Vhost)
	case l.IsTemporary:
		return fmt.Errorf("RabbitMQ at %s refused the temporary user created with rabbitmqctl; "+
			"check that %sURL points to the same broker. "+
			"If that broker has no internal users, add --rabbitmq-user NAME", l.Address.URL.Host, l.Address.Prefix)
	case closeCode(err) == amqp091.AccessRefused:
		return fmt.Errorf("RabbitMQ does not know the user %s, or the password is wrong%s", uri.Username, diagnose.PasswordHint(uri.Password))
	default:
		return fmt.Errorf("virtual host %s does not exist, or user %s has no access to it", uri.Vhost, uri.Username)
	}
}

// connPair holds the two connections of a command that consumes messages. Deliveries use a separate
// connection, so that TCP backpressure holds them back while the command waits for publisher
// confirms.
type connPair struct {
	// source holds the lock and runs the consumers. target publishes jobs and queries queue counts.
	source, target *connection
	abort          context.CancelFunc
	// detachFromSignal stops signals such as Ctrl-C from closing the connections, which could
	// duplicate or reorder messages. It returns false if a signal has already arrived.
	detachFromSignal func() bool
}

func (l Login) connectPair(ctx context.Context) (p connPair, err error) {
	steady, cut := context.WithCancel(context.WithoutCancel(ctx))
	p = connPair{abort: cut, detachFromSignal: context.AfterFunc(ctx, cut)}
	if p.source, err = l.connect(steady); err == nil {
		if p.target, err = l.connect(steady); err == nil {
			return p, nil
		}
		p.source.close()
	}
	p.detachFromSignal()
	cut()
	return connPair{}, err
}

func (p connPair) close() {
	p.target.close()
	p.source.close()
	p.detachFromSignal()
	p.abort()
}
