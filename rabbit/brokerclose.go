package rabbit

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// recordBrokerClose checks whether f is a channel.close or connection.close from the broker. If so,
// it records the broker's reason on the jobs of the affected channels, and logs a warning if any of
// those jobs are at the worker. Other closes aren't logged, because clients routinely test whether
// a queue exists with a declaration that fails.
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
		l.log.Warn("RabbitMQ closed a channel; the worker's unacknowledged jobs on that channel will be requeued",
			zap.Int("jobs", atWorker), zap.Uint16("reply_code", closing.Code), zap.String("why", closing.Text))
	}
}
