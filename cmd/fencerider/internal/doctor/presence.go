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
		return okFinding(check, "the user can declare and consume from a presence queue, which lets sidecars detect closed connections")
	case !ok || !e.Server:
		return newFinding(check, NotChecked, "RabbitMQ did not respond", "")
	case declared:
		return newFinding(check, Warning,
			`the user cannot consume from the presence queue, so a RabbitMQ policy with "expires" could delete the queue, `+
				`which can reorder messages`,
			"grant the user read permission on queues matching ^fencerider\\., as `fencerider setup` does")
	default:
		return newFinding(check, Warning,
			"RabbitMQ refused to declare the presence queue, so keys are blocked for a while after every lost connection: "+
				settle.QueueRefusal(uint16(e.Code)),
			"allow one extra queue per publishing connection; `fencerider setup` grants the required permissions")
	}
}
