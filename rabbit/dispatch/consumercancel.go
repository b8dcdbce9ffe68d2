package dispatch

import (
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// ConsumerCancelAlert lists the jobs that were waiting in the sidecar when the broker cancelled
// their consumer. The sidecar requeues those jobs, but if the cancel was caused by the deletion of
// their queue, they are gone. That deserves an alert, because without a sidecar the worker would
// already have received them.
type ConsumerCancelAlert struct {
	Queue string
	Jobs  []HeldJob
}

// HeldJob identifies a job in an alert. Either field may be empty.
type HeldJob struct{ Key, MessageID string }

// addConsumerCancelAlert handles a basic.cancel from the broker by adding an alert about the
// consumer's held jobs, if there are any, to the next [Actions].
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
