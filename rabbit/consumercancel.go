package rabbit

import (
	"cmp"
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
)

// AlertConsumerCancelled is the alert raised when the broker cancels a consumer while some of that
// consumer's jobs are waiting in the sidecar.
const AlertConsumerCancelled = "consumer_cancelled"

// maxAlertJobs limits how many jobs one AlertConsumerCancelled alert lists.
const maxAlertJobs = 500

// alertConsumerCancel raises AlertConsumerCancelled and logs the waiting jobs, which are gone if
// the consumer was cancelled because its queue was deleted.
func (l *loop) alertConsumerCancel(c dispatch.ConsumerCancelAlert) {
	if l.opts.OnAlert != nil {
		l.opts.OnAlert(AlertConsumerCancelled)
	}
	var keys, ids []string
	for _, j := range c.Jobs[:min(len(c.Jobs), maxAlertJobs)] {
		keys, ids = append(keys, j.Key), append(ids, j.MessageID)
	}
	cmp.Or(l.opts.AlertLogger, l.log).Error("RabbitMQ cancelled a consumer while its jobs were waiting in the sidecar; "+
		"if the queue was deleted, those jobs were deleted with it",
		zap.String("do", "if the queue was deleted, republish the listed jobs; "+
			"to change a queue safely, see docs/maintenance.md#change-a-queues-type-or-arguments"),
		zap.String("alert", AlertConsumerCancelled), zap.String("queue", c.Queue), zap.Int("jobs", len(c.Jobs)),
		zap.Int("listed", len(ids)), zap.Strings("target_ids", keys), zap.Strings("message_ids", ids))
}

// cancelWait is the timeout for each step in which a worker's basic.cancel waits for the lease
// store.
const cancelWait = time.Second

// awaitRequeuedJob delays a basic.cancel if the consumer is about to receive a job that has been
// requeued many times. Without the sidecar, the worker would have received that job before the
// cancel.
//
// Some workers cancel their consumer in less time than it takes to acquire a lease. Without the
// delay, they would never receive the job. A job that arrives after this wait, but before the
// broker's cancel-ok, is requeued once more.
func (l *loop) awaitRequeuedJob(c dispatch.ConsumerCancel) {
	l.awaitWithin(cancelWait, func() bool { return !c.StartsSoon() })
}

// savePositions delays a basic.cancel until the store has recorded the position of each of the
// consumer's jobs among the jobs of its key. After the cancel, the broker sends later jobs with the
// same keys to the next single active consumer. The recorded positions keep those jobs from running
// first.
//
// It first waits up to 0.1 s for deliveries in transit. It skips that wait if the channel declared
// its queue without a single active consumer. It then waits up to cancelWait for the lease store.
//
// RabbitMQ may dispatch a job just as it receives the cancel. No position is recorded for that job,
// so it can overtake earlier jobs when it is redelivered.
func (l *loop) savePositions(ch *session.Channel, c dispatch.ConsumerCancel) {
	l.awaitWithin(c.QuietAt.Sub(l.host.now()), c.Complete)
	ctx, cancel := context.WithTimeout(l.ctx, cancelWait)
	defer cancel()
	channel := ch.Number
	l.call(func() { l.opts.Jobs.RetainPositions(ctx, channel, c.Queue) })
}
