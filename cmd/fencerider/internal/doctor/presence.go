package doctor

import (
	"errors"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
)

// checkPresenceQueue checks that conn's user can declare and consume from a presence queue. A
// sidecar creates such an exclusive queue on each publishing connection, so that the queue's
// disappearance shows that the connection has closed. RabbitMQ deletes the test queue when conn
// closes.
func checkPresenceQueue(check string, conn *amqp091.Connection) Finding {
	queue := "fencerider.presence." + leaseclient.NewID("doctor")
	ch, err := conn.Channel()
	if err == nil {
		_, err = ch.QueueDeclare(queue, false, false, true, false, amqp091.Table{"x-queue-type": "classic"})
	}
	declared := err == nil
	if declared {
		_, err = ch.Consume(queue, "", true, false, false, false, nil)
	}
	switch e, ok := errors.AsType[*amqp091.Error](err); {
	case err == nil:
		return okFinding(check, "the empty queue that shows the end of a connection can be declared and kept")
	case !ok || !e.Server:
		return newFinding(check, NotChecked, "RabbitMQ has not answered", "")
	case declared:
		return newFinding(check, Warning, `the user may not consume from it, so a policy with "expires" can delete it, and messages can lose their order`,
			"let the user read queues named ^fencerider\\., as `fencerider setup` does")
	default:
		return newFinding(check, Warning, "is refused, so a target waits after every broken connection: "+settle.QueueRefusal(uint16(e.Code)),
			"allow one queue for each connection that publishes; `fencerider setup` grants the permissions")
	}
}
