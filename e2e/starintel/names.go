package starintel

import (
	"errors"
	"strings"

	"github.com/rabbitmq/amqp091-go"
)

// The exchanges of StarIntel.
const (
	DocumentsExchange  = "documents"
	eventsExchange     = "events"
	quarantineExchange = "starintel.quarantine"
)

// Queue is a queue with its binding, under StarIntel's names.
type Queue struct{ Name, Exchange, RoutingKey string }

var (
	// IngestQueue has the documents that the server is to create.
	IngestQueue     = Queue{"documents.ingest", DocumentsExchange, "documents.ingest.#"}
	quarantineQueue = Queue{"starintel-quarantine", quarantineExchange, "quarantine.#"}
)

// Names keeps one system apart from others on the same servers.
type Names struct {
	// Database takes the place of "starintel". Unique is part of the name of each exchange and queue.
	Database, Unique string
}

// Of returns this system's name for one of StarIntel's exchanges or queues.
func (n Names) Of(name string) string { return name + "." + n.Unique }

// Policy returns a shipped policy with these names.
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

// Declare creates a queue with its exchange and its binding.
func (n Names) Declare(ch *amqp091.Channel, q Queue) error {
	if err := n.declareExchange(ch, q.Exchange); err != nil {
		return err
	}
	_, err := ch.QueueDeclare(n.Of(q.Name), true, false, false, false, nil)
	return errors.Join(err, ch.QueueBind(n.Of(q.Name), q.RoutingKey, n.Of(q.Exchange), false, nil))
}

// Remove deletes queues and the quarantine, with their exchanges.
func (n Names) Remove(ch *amqp091.Channel, queues ...Queue) {
	for _, q := range append(queues, quarantineQueue) {
		_, _ = ch.QueueDelete(n.Of(q.Name), false, false, false)
		_ = ch.ExchangeDelete(n.Of(q.Exchange), false, false)
	}
}
