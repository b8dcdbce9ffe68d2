package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// republishCheck is the name of the check that sidecars may republish a waiting job before it
// reaches its queue's delivery limit.
const republishCheck = "rabbitmq: republishing"

// checkRepublishingOfLimitedQueues checks the permission to republish the jobs of queues that are
// known to need it.
func checkRepublishingOfLimitedQueues(ctx context.Context, o Options, queues []string) []Finding {
	if len(queues) == 0 {
		return nil
	}
	// Many queues can take long to check, but the login must be quick.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slowLogin := time.AfterFunc(checkTimeout, cancel)
	conn, err := dial(ctx, o.AMQP, o.AMQPTLS, o.AMQPHosts...)
	slowLogin.Stop()
	if err != nil {
		return nil // checkRabbitMQ reports the cause
	}
	defer closeConn(conn)
	return []Finding{checkRepublishing(conn, queues)}
}

// checkRepublishingOfNamedQueues checks the permission to republish the jobs of the queues that the
// policy names without a wildcard. It is used without the management API, so it can't tell whether
// a queue needs the permission, and doesn't warn.
func checkRepublishingOfNamedQueues(conn *amqp091.Connection, o Options) []Finding {
	queues := slices.DeleteFunc(slices.Clone(o.Policy.Names().Queues), func(queue string) bool { return !o.Policy.OnDelivery(queue) })
	if len(queues) == 0 {
		return nil
	}
	found := checkRepublishing(conn, queues)
	if found.State == Warning {
		found.State = NotChecked
		found.Found += "; this matters only for a quorum queue with a delivery limit, which doctor can see only through the management API"
	}
	return []Finding{found}
}

// checkRepublishing returns a warning if conn's user may not republish the jobs of some queues.
func checkRepublishing(conn *amqp091.Connection, queues []string) Finding {
	var refused []string
	for _, queue := range queues {
		if len(wire.RepublishExchangePrefix+queue) > maxQueueName {
			return newFinding(republishCheck, Warning,
				fmt.Sprintf("sidecars cannot republish the waiting jobs of the queue %s, because its name is too long", queue),
				fmt.Sprintf("use a queue name of at most %d bytes", maxQueueName-len(wire.RepublishExchangePrefix)))
		}
		switch may, err := mayRepublish(conn, queue); {
		case err != nil:
			return newFinding(republishCheck, NotChecked, "RabbitMQ did not respond", "")
		case !may:
			refused = append(refused, queue)
		}
	}
	if len(refused) == 0 {
		return okFinding(republishCheck, "the sidecar's user can republish a waiting job that has been requeued %d times", dispatch.RepublishAt)
	}
	which := "the queue " + refused[0]
	if len(refused) > 1 {
		which += fmt.Sprintf(" and %d more", len(refused)-1)
	}
	return newFinding(republishCheck, Warning,
		"the sidecar's user lacks permission to republish the jobs of "+which+", so a job that only waits for its key can reach the delivery limit",
		fmt.Sprintf("run `fencerider setup` or deploy/rabbitmq/setup.sh again, or grant that user configure, write and read permission "+
			"on the exchange %s%s, and write permission on the queue (on RabbitMQ 4.2.6 and 4.3.0, also configure); "+
			"see docs/delivery-limits.md", wire.RepublishExchangePrefix, refused[0]))
}

// mayRepublish reports whether conn's user may declare the queue's republish exchange, bind the
// queue to it, and publish to it. RabbitMQ checks permissions first, so each of them is tested with
// a request that changes nothing.
func mayRepublish(conn *amqp091.Connection, queue string) (bool, error) {
	exchange, unusedKey := wire.RepublishExchangePrefix+queue, leaseclient.NewID("fencerider-doctor")
	for _, request := range []func(*amqp091.Channel) error{
		// This needs write permission on the exchange. A test message would reach the queue as a job.
		func(ch *amqp091.Channel) error { return ch.ExchangeUnbind(exchange, unusedKey, exchange, false, nil) },
		// This needs write permission on the queue, and read permission on the exchange.
		func(ch *amqp091.Channel) error { return ch.QueueUnbind(queue, unusedKey, exchange, nil) },
		// A sidecar reads the queue's length, for which some versions demand a permission.
		func(ch *amqp091.Channel) error {
			_, err := ch.QueueDeclarePassive(queue, false, false, false, false, nil)
			return err
		},
		// This needs configure permission, and then fails because the argument isn't a string.
		func(ch *amqp091.Channel) error {
			return ch.ExchangeDeclare(exchange, amqp091.ExchangeFanout, true, true, false, false, amqp091.Table{"alternate-exchange": false})
		},
	} {
		switch err := declarePassively(conn, request); {
		case replyCode(err) == amqp091.AccessRefused:
			return false, nil
		case err != nil && replyCode(err) == 0:
			return false, err
		}
	}
	return true, nil
}
