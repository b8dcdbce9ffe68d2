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

// Login is the AMQP address of a broker, with the credentials of a command.
type Login struct {
	Broker  *upstream.Broker
	Address diagnose.Server
	// IsTemporary is set if rabbitmqctl has just created the user.
	IsTemporary bool
}

// connect opens a connection, which the end of ctx cuts. Another node of a cluster can learn of a
// temporary user a moment after its creation, so that user's refused login is repeated.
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
	client := upstream.Client{Conn: socket, Reader: reader, FrameMax: frameMax}
	if err = client.Login(l.Broker.URI); err == nil {
		err = client.OpenChannel(channel)
	}
	if err != nil {
		_ = socket.Close()
	}
	return client, err
}

func isConnectionLimit(err error) bool { return closeReasonContains(err, "connection limit") }

// explain describes a failed login.
func (l Login) explain(ctx context.Context, err error) error {
	switch uri := l.Broker.URI; {
	case closeCode(err) == 0 || ctx.Err() != nil:
		return l.Address.Unreachable(ctx, err)
	case isConnectionLimit(err):
		return fmt.Errorf("RabbitMQ allows no further connection to the virtual host %s, and this command needs two; "+
			"raise the limit max-connections of the virtual host or the user", uri.Vhost)
	case l.IsTemporary:
		return fmt.Errorf("RabbitMQ at %s refuses the temporary user that rabbitmqctl has created; check that %sURL leads to the same broker. "+
			"If that broker has no internal users, add --rabbitmq-user NAME", l.Address.URL.Host, l.Address.Prefix)
	case closeCode(err) == amqp091.AccessRefused:
		return fmt.Errorf("RabbitMQ does not know the user %s, or the password is wrong%s", uri.Username, diagnose.PasswordHint(uri.Password))
	default:
		return fmt.Errorf("there is no virtual host %s, or the user %s may not use it", uri.Vhost, uri.Username)
	}
}

// connPair is the two connections of a command that takes messages. Deliveries have a connection of
// their own, so that TCP holds them back while the command waits for confirms.
type connPair struct {
	// source has the lock and the consumers. target publishes, and asks for the state of queues.
	source, target *connection
	abort          context.CancelFunc
	// detachFromSignal stops a signal from cutting the connections, so that it duplicates and reorders
	// no message. It returns false if the signal has already come.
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
