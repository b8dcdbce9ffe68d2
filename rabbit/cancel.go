package rabbit

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/session"
)

// placesWait is how long a worker's basic.cancel waits for the lease store at most.
const placesWait = time.Second

// keepPlaces delays a basic.cancel until the store has the places of the consumer's jobs. After the cancel, the broker
// sends later jobs of the same targets to the next single active consumer.
func (l *loop) keepPlaces(ch *session.Channel, c session.Cancellation) {
	places, ok := l.opts.Jobs.(fence.Places)
	if !ok {
		return
	}
	l.awaitWithin(c.QuietAt.Sub(l.host.now()), c.Complete)
	ctx, cancel := context.WithTimeout(l.ctx, placesWait)
	defer cancel()
	channel := ch.Number
	l.call(func() { places.KeepPlaces(ctx, channel, c.Queue) })
}
