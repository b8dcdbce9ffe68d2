package doctor

import (
	"context"
	"slices"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/proxy/why"
)

// CountReady returns the number of ready messages in each queue, using the RabbitMQ settings in o.
// It implements [why.Broker.CountReady].
func CountReady(ctx context.Context, o Options, vhost string, queues []string) []why.ReadyCount {
	conn, problem := openVirtualHost(ctx, o, vhost)
	if conn == nil {
		return slices.Repeat([]why.ReadyCount{{Problem: problem}}, len(queues))
	}
	defer closeConn(conn)
	counts := make([]why.ReadyCount, len(queues))
	for i, queue := range queues {
		switch ready, err := readyMessages(conn, queue); {
		case err == nil:
			counts[i].Ready = &ready
		case replyCode(err) == amqp091.NotFound:
			counts[i].Problem = "the queue doesn't exist, or its RabbitMQ node is down"
		case replyCode(err) == amqp091.ResourceLocked:
			counts[i].Problem = "the queue is exclusive to another connection"
		case replyCode(err) == amqp091.AccessRefused:
			counts[i].Problem = "the user of FENCERIDER_AMQP_URL has no permission for the queue"
		default:
			counts[i].Problem = "RabbitMQ did not answer; run `fencerider doctor`"
		}
	}
	return counts
}

// openVirtualHost connects to a RabbitMQ virtual host. On failure, conn is nil and problem
// describes the cause.
func openVirtualHost(ctx context.Context, o Options, vhost string) (conn *amqp091.Connection, problem string) {
	if o.AMQP.User.Username() == "" { // amqp091-go would fall back to the guest user
		return nil, "FENCERIDER_AMQP_URL has no credentials"
	}
	u := *o.AMQP
	u.Path, u.RawPath = "/"+vhost, ""
	conn, err := dial(ctx, &u, o.AMQPTLS, o.AMQPHosts...)
	switch badLogin, badVHost := loginRefusal(err); {
	case err == nil:
		return conn, ""
	case ctx.Err() != nil: // amqp091-go reports a timeout during login as a refused login
	case badVHost:
		return nil, "the virtual host doesn't exist, or the user of FENCERIDER_AMQP_URL has no access to it"
	case badLogin:
		return nil, "RabbitMQ refused the credentials of FENCERIDER_AMQP_URL"
	}
	return nil, "RabbitMQ is unreachable; run `fencerider doctor`"
}
