package rabbit

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// recordBrokerClose gives the broker's reason to the jobs of each channel that a frame closes, and logs it if the worker has such jobs.
// Any other close is the worker's own affair: clients probe for queues with declarations that fail.
func (l *loop) recordBrokerClose(f wire.Frame) {
	closesAll := f.Method() == wire.ConnectionClose
	if !closesAll && f.Method() != wire.ChannelClose {
		return
	}
	closing, err := wire.ParseClose(f.Payload())
	if err != nil {
		return
	}
	atWorker := 0
	for ch := range l.session.All() {
		if closesAll || ch.ID() == f.Channel() {
			atWorker += dispatch.Of(ch).RecordBrokerClose(closing.Text)
		}
	}
	if atWorker > 0 {
		l.log.Warn("RabbitMQ has closed a channel, so the worker's jobs go back to their queues",
			zap.Int("jobs", atWorker), zap.Uint16("reply_code", closing.Code), zap.String("why", closing.Text))
	}
}
