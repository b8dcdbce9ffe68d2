package deadletters

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/starintel/fencerider/fence/celery"
)

const progressInterval = 2 * time.Second

// ResendAll moves the messages that are in each QUEUE.dead at its start back to their queues, so a
// job that is rejected again stays. It checks all queues before it changes any.
func (b Broker) ResendAll(ctx context.Context, all []Queues) error {
	if len(all) == 0 {
		return nil
	}
	err := b.withConnection(ctx, func(c *connection) error {
		for _, q := range all {
			if err := checkQueues(c, q, true); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	var failures []error
	for _, q := range all {
		refused, err := b.resendAll(ctx, q)
		if failures = append(failures, refused, err); err != nil {
			break
		}
	}
	return errors.Join(failures...)
}

// resendAll resends one queue. refused describes single jobs that stay, and err ends the command.
func (b Broker) resendAll(ctx context.Context, q Queues) (refused, err error) {
	conns, err := b.Login.connectPair(ctx)
	if err != nil {
		return nil, err
	}
	defer conns.close()
	m := &bulkResend{queues: q, printer: b.Printer, now: b.Now, warned: map[string]bool{}}
	if err = (lock{conns, q, b.Printer}).awaitForResend(ctx); err == nil {
		if m.total, err = conns.target.length(q.deadQueue()); err != nil {
			err = queueError{q.deadQueue(), err}
		}
	}
	if err == nil && m.total > 0 {
		m.out = b.newSender(ctx, conns.target, q, false)
		m.in = newReceiver(conns, q, b.mayBeAutoDelete(ctx, conns.target, q.deadQueue()), m.out.awaitConfirms)
	}
	if !conns.detachFromSignal() {
		return nil, queueError{q.Queue, errInterrupted}
	}
	if err != nil {
		return nil, err
	}

	if m.total > 0 {
		err = m.run(ctx)
		refused = m.out.finish(b.Printer)
	}
	if err != nil {
		failure := fmt.Errorf("%w; %d of %d were sent again, and the others stay", queueError{q.Queue, err}, m.moved, m.total)
		if !isOutcomeKnown(err) && !errors.Is(err, errInterrupted) && !errors.Is(err, errDeliveryTimeout) {
			failure = fmt.Errorf("%w; up to %d jobs may be both in the queue and dead-lettered", failure, batchSize)
		}
		return refused, failure
	}
	b.Printer.result(q, "jobs sent again: %d", m.moved)
	return refused, nil
}

// bulkResend is the unfiltered resend of one queue. It holds one body in memory.
//
// It works in rounds: it publishes a batch of messages, waits for their confirms, and acknowledges
// them. A refused job stays unacknowledged until its connection closes, and so keeps its position.
type bulkResend struct {
	queues  Queues
	in      *receiver
	out     *sender
	printer Printer
	now     func() time.Time

	total, moved int
	// prefetch is that of the current consumer, and skippedBefore counts the refused jobs of earlier
	// consumers.
	prefetch, skippedBefore int
	// warned has the remarks that were printed.
	warned map[string]bool
}

// run stops at the end of a round when ctx ends, so a signal duplicates no job.
func (r *bulkResend) run(ctx context.Context) error {
	// A failure requeues each fetched job, which counts toward a delivery limit. So jobs are fetched
	// one at a time until the queue has taken one.
	r.prefetch = 1
	err := r.in.setPrefetch(r.prefetch)
	if err == nil {
		err = r.in.consume(0)
	}
	for shown := time.Now(); err == nil && r.in.received < r.total; {
		if err = interruption(ctx); err == nil {
			err = r.moveBatch()
		}
		if time.Since(shown) > progressInterval {
			shown = time.Now()
			r.printer.progress(r.queues, "%d of %d", r.moved, r.total)
		}
	}
	// After a failure, too, the queue must have the acknowledgements before the channel closes.
	if cancelErr := r.in.cancel(); err == nil {
		err = cancelErr
	}
	return err
}

// moveBatch moves as many jobs as the consumer can get. After an error, it still acknowledges the
// confirmed ones.
func (r *bulkResend) moveBatch() error {
	confirmed, err := r.out.send(min(r.prefetch-r.skippedInPrefetch(), r.total-r.in.received), r.nextJob)
	isTrial := r.moved == 0
	if err == nil && r.in.received < r.total && (isTrial || r.skippedInPrefetch() >= batchSize/2) {
		err = r.renewConsumer(isTrial && len(confirmed) > 0)
	}
	r.moved += len(confirmed)
	if ackErr := r.in.acknowledge(confirmed); err == nil {
		err = ackErr
	}
	for _, j := range confirmed {
		r.warnIfForeignOrExpired(j)
	}
	return err
}

// skippedInPrefetch counts the refused jobs that take up the prefetch of the current consumer.
func (r *bulkResend) skippedInPrefetch() int { return r.out.skipped - r.skippedBefore }

// renewConsumer starts a consumer with a whole prefetch. That of the old consumer is used up, so no
// delivery is on its way.
func (r *bulkResend) renewConsumer(endsTrial bool) error {
	if endsTrial {
		r.prefetch = min(batchSize, r.total-r.in.received)
		if err := r.in.setPrefetch(r.prefetch); err != nil {
			return err
		}
	}
	r.skippedBefore = r.out.skipped
	return r.in.replaceConsumer()
}

// nextJob returns the next job with its body, or nil if none is left.
func (r *bulkResend) nextJob() (*job, error) {
	j, err := r.in.next()
	if j != nil {
		return j, r.in.bufferBody(j, io.Discard)
	}
	if err == nil {
		r.total = r.in.received
	}
	return nil, err
}

// warnIfForeignOrExpired says once that a job was moved which a scan would have left.
func (r *bulkResend) warnIfForeignOrExpired(j *job) {
	sayOnce := func(remark string) {
		if !r.warned[remark] {
			r.warned[remark] = true
			r.printer.result(r.queues, "has got %s", remark)
		}
	}
	if diedIn := deathsOf(j.properties).owningDeath(r.queues.Queue).queue; diedIn != "" && diedIn != r.queues.Queue {
		sayOnce("a job that died in another queue; see docs/dead-letters.md#your-own-dead-letter-exchange")
	}
	if celery.HasExpired(headersOf(j.properties), r.now()) {
		sayOnce("a Celery task whose expires has passed, which its worker discards")
	}
}
