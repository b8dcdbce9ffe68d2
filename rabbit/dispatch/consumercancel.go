package dispatch

import (
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// ConsumerCancelAlert has the jobs that waited in the sidecar when the broker cancelled their consumer. They are requeued. But the broker
// also cancels the consumers of a queue that it deletes, and then they are gone. Without a sidecar, the worker would have them.
type ConsumerCancelAlert struct {
	Queue string
	Jobs  []HeldJob
}

// HeldJob names a job for an operator. Either field may be empty.
type HeldJob struct{ Key, MessageID string }

// addConsumerCancelAlert adds the held jobs of a consumer that the broker cancels to the next Moves.
func (ch *Channel) addConsumerCancelAlert(f wire.Frame) {
	tag, err := wire.ParseName(f.Payload())
	from := ch.consumers.sources[tag]
	if err != nil || from == nil {
		return
	}
	c := ConsumerCancelAlert{Queue: from.Name}
	for _, a := range slices.Concat(ch.held.queue, ch.held.notYetDue) {
		if a.from == from {
			message := a.message
			message.MessageID = a.messageID
			c.Jobs = append(c.Jobs, HeldJob{Key: a.Decision.Identity.TargetID, MessageID: message.ID()})
		}
	}
	if len(c.Jobs) > 0 {
		ch.held.actions.ConsumerCancels = append(ch.held.actions.ConsumerCancels, c)
	}
}
