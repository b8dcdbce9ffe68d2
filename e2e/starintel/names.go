package starintel

import (
	"errors"
	"strings"

	"github.com/rabbitmq/amqp091-go"
)

// These are the names of StarIntel's RabbitMQ exchanges.
const (
	DocumentsExchange  = "documents"
	eventsExchange     = "events"
	quarantineExchange = "starintel.quarantine"
)

// Queue describes a RabbitMQ queue and its binding, using StarIntel's original names.
type Queue struct{ Name, Exchange, RoutingKey string }

var (
	// IngestQueue receives the documents that the server should create.
	IngestQueue     = Queue{"documents.ingest", DocumentsExchange, "documents.ingest.#"}
	quarantineQueue = Queue{"starintel-quarantine", quarantineExchange, "quarantine.#"}
)

// Names gives one simulated StarIntel installation its own database, exchange and queue names, so
// that several tests can share the same servers.
type Names struct {
	// Database is used instead of the database name "starintel". Unique is appended to the name of
	// each exchange and queue.
	Database, Unique string
}

// Of returns the name that this installation uses for the given StarIntel exchange or queue.
func (n Names) Of(name string) string { return name + "." + n.Unique }

// Policy rewrites the text of a policy from deploy/policies to use this installation's database,
// exchange and queue names.
func (n Names) Policy(shipped string) string {
	return strings.NewReplacer(
		"exchange: documents", "exchange: "+n.Of(DocumentsExchange),
		"exchange: starintel.quarantine", "exchange: "+n.Of(quarantineExchange),
		"queue: events", "queue: "+n.Of("events"),
		"database: starintel,", "database: "+n.Database+",",
		"database: starintel\n", "database: "+n.Database+"\n",
	).Replace(shipped)
}

func (n Names) declareExchange(ch *amqp091.Channel, name string) error {
	return ch.ExchangeDeclare(n.Of(name), "topic", true, false, false, false, nil)
}

// Declare declares the queue and the exchange of q, and binds the queue to the exchange.
func (n Names) Declare(ch *amqp091.Channel, q Queue) error {
	if err := n.declareExchange(ch, q.Exchange); err != nil {
		return err
	}
	_, err := ch.QueueDeclare(n.Of(q.Name), true, false, false, false, nil)
	return errors.Join(err, ch.QueueBind(n.Of(q.Name), q.RoutingKey, n.Of(q.Exchange), false, nil))
}

// Remove deletes the given queues and StarIntel's quarantine queue, along with their exchanges.
func (n Names) Remove(ch *amqp091.Channel, queues ...Queue) {
	for _, q := range append(queues, quarantineQueue) {
		_, _ = ch.QueueDelete(n.Of(q.Name), false, false, false)
		_ = ch.ExchangeDelete(n.Of(q.Exchange), false, false)
	}
}
