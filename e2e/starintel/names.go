package starintel

import (
	"errors"
	"strings"

	"github.com/rabbitmq/amqp091-go"
)

// Names keeps one system apart from others on the same servers.
type Names struct {
	// Database takes the place of "starintel". Unique is part of the name of each exchange and queue.
	Database, Unique string
}

// Exchange takes the place of the exchange "documents".
func (n Names) Exchange() string { return n.Unique + "-documents" }

// Queue returns the name of one of StarIntel's queues, such as "documents.ingest".
func (n Names) Queue(name string) string { return name + "." + n.Unique }

// Policy returns a shipped policy with these names.
func (n Names) Policy(shipped string) string {
	return strings.NewReplacer(
		"exchange: documents", "exchange: "+n.Exchange(),
		"exchange: starintel.quarantine", "exchange: "+n.quarantine(),
		"database: starintel,", "database: "+n.Database+",",
		"database: starintel\n", "database: "+n.Database+"\n",
	).Replace(shipped)
}

// quarantine takes the place of the exchange "starintel.quarantine". No queue is bound to it, since nobody replays its messages.
func (n Names) quarantine() string { return n.Unique + "-quarantine" }

// Declare creates the exchanges, and the queues that are the keys of bindings. The returned function deletes them.
func (n Names) Declare(ch *amqp091.Channel, bindings map[string]string) (remove func(), err error) {
	exchanges := []string{n.Exchange(), n.quarantine()}
	for _, name := range exchanges {
		err = errors.Join(err, ch.ExchangeDeclare(name, "topic", true, false, false, false, nil))
	}
	for name, routingKey := range bindings {
		_, declared := ch.QueueDeclare(n.Queue(name), true, false, false, false, nil)
		err = errors.Join(err, declared, ch.QueueBind(n.Queue(name), routingKey, n.Exchange(), false, nil))
	}
	return func() {
		for name := range bindings {
			_, _ = ch.QueueDelete(n.Queue(name), false, false, false)
		}
		for _, name := range exchanges {
			_ = ch.ExchangeDelete(name, false, false)
		}
	}, err
}
