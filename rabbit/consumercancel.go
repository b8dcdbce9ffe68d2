package rabbit

import (
	"cmp"
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
)

// AlertConsumerCancelled is the kind of alert for jobs that waited in the sidecar when the broker cancelled their consumer.
const AlertConsumerCancelled = "consumer_cancelled"

// maxAlertJobs bounds the jobs that one such alert names.
const maxAlertJobs = 500

// alertConsumerCancel raises the alert for the held jobs of a consumer whose queue may be deleted.
func (l *loop) alertConsumerCancel(c dispatch.ConsumerCancelAlert) {
	if l.opts.OnAlert != nil {
		l.opts.OnAlert(AlertConsumerCancelled)
	}
	var keys, ids []string
	for _, j := range c.Jobs[:min(len(c.Jobs), maxAlertJobs)] {
		keys, ids = append(keys, j.Key), append(ids, j.MessageID)
	}
	cmp.Or(l.opts.AlertLogger, l.log).Error("RabbitMQ has cancelled a consumer while jobs waited in the sidecar; if their queue was deleted, they are gone",
		zap.String("do", "if so, send them again; to change a queue safely, see docs/operations.md#changing-a-queue"),
		zap.String("alert", AlertConsumerCancelled), zap.String("queue", c.Queue), zap.Int("jobs", len(c.Jobs)),
		zap.Int("listed", len(ids)), zap.Strings("target_ids", keys), zap.Strings("message_ids", ids))
}

// cancelWait bounds each wait of a worker's basic.cancel for the lease store.
const cancelWait = time.Second

// awaitRequeuedJob delays a basic.cancel while the consumer may get a job that was returned often. The broker would have delivered
// that job before the cancel. Without the delay, a consumer that lives shorter than an acquisition would never get it.
// A job that arrives after this wait and before the broker's cancel-ok costs a return.
func (l *loop) awaitRequeuedJob(c dispatch.ConsumerCancel) {
	l.awaitWithin(cancelWait, func() bool { return !c.StartsSoon() })
}

// savePositions delays a basic.cancel until the store has the places of the consumer's jobs. After the cancel, the broker
// sends later jobs of the same targets to the next single active consumer.
//
// The cancel first waits up to 0.1 s for jobs in flight, unless the channel has declared its queue without a single active
// consumer. It then waits up to cancelWait for the lease store. A job that crosses the cancel inside RabbitMQ is redelivered
// without a note in the store, and can overtake earlier jobs.
func (l *loop) savePositions(ch *session.Channel, c dispatch.ConsumerCancel) {
	l.awaitWithin(c.QuietAt.Sub(l.host.now()), c.Complete)
	ctx, cancel := context.WithTimeout(l.ctx, cancelWait)
	defer cancel()
	channel := ch.Number
	l.call(func() { l.opts.Jobs.RetainPositions(ctx, channel, c.Queue) })
}
