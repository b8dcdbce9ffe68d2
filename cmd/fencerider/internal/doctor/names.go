package doctor

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/proxy/display"
)

// checkQueuesAndExchanges checks that the queues and exchanges named in the policy exist. It uses
// passive declares, so it creates nothing.
func checkQueuesAndExchanges(conn *amqp091.Connection, o Options) []Finding {
	var out []Finding
	names := o.Policy.Names()
	for _, queue := range names.Queues {
		ready, err := readyMessages(conn, queue)
		found := findingOfDeclaration("rabbitmq: queue "+queue, err)
		if err == nil {
			found.Found += ", with " + display.Count(ready, "ready message", "ready messages")
		}
		out = append(out, found)
	}
	for _, exchange := range names.Exchanges {
		out = append(out, checkDeclared(conn, "rabbitmq: exchange "+exchange, func(ch *amqp091.Channel) error {
			return ch.ExchangeDeclarePassive(exchange, amqp091.ExchangeDirect, false, false, false, false, nil)
		}))
	}
	return out
}

// readyMessages returns the number of messages that RabbitMQ has not yet delivered from a queue.
func readyMessages(conn *amqp091.Connection, queue string) (ready int, err error) {
	err = declarePassively(conn, func(ch *amqp091.Channel) error {
		q, err := ch.QueueDeclarePassive(queue, false, false, false, false, nil)
		ready = q.Messages
		return err
	})
	return ready, err
}

// declarePassively runs a passive declaration on a channel of its own, because RabbitMQ closes the
// channel if the name is unknown.
func declarePassively(conn *amqp091.Connection, declare func(*amqp091.Channel) error) error {
	ch, err := conn.Channel()
	if err == nil {
		err = declare(ch)
		_ = ch.Close()
	}
	return err
}

// replyCode returns the AMQP reply code with which RabbitMQ refused a request, or zero if err isn't
// an error from the broker.
func replyCode(err error) int {
	if e, ok := errors.AsType[*amqp091.Error](err); ok && e.Server {
		return e.Code
	}
	return 0
}

// checkDeclared runs a passive declare and returns a finding that says whether the queue or
// exchange exists.
func checkDeclared(conn *amqp091.Connection, check string, declare func(*amqp091.Channel) error) Finding {
	return findingOfDeclaration(check, declarePassively(conn, declare))
}

// findingOfDeclaration converts the result of a passive declare into a finding. A missing queue or
// exchange is only a warning, because many workers declare theirs at startup.
func findingOfDeclaration(check string, err error) Finding {
	switch code := replyCode(err); {
	case err == nil, code == amqp091.ResourceLocked: // ResourceLocked: exists, but is exclusive to another connection
		return okFinding(check, "exists")
	case code == amqp091.NotFound:
		return newFinding(check, Warning, "is listed in the policy, but does not exist in the virtual host of FENCERIDER_AMQP_URL",
			"correct the name in the policy, unless a worker will declare it later; a rule with a misspelled name never matches")
	case code == amqp091.AccessRefused:
		return newFinding(check, NotChecked, "the sidecar's RabbitMQ user lacks permission to check whether this name exists", "")
	}
	return newFinding(check, NotChecked, "RabbitMQ did not respond", "")
}

// checkUnfencedDatabases warns about databases that don't exist and that the policy names only in
// "fence: off" rules. Fenced databases are covered by [checkDatabase].
func checkUnfencedDatabases(ctx context.Context, o Options) []Finding {
	var out []Finding
	for _, db := range o.Policy.Names().Databases {
		if slices.Contains(o.Databases, db) {
			continue
		}
		if status, _ := databaseStatus(ctx, o.CouchDB, db); status == http.StatusNotFound {
			out = append(out, newFinding("couchdb: database "+db, Warning, "the database is listed in the policy, but does not exist",
				"correct the name in the policy, or create the database"))
		}
	}
	return out
}
