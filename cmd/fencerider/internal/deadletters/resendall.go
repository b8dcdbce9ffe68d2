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

// ResendAll moves the messages in each QUEUE.dead back to their job queue, without a filter. It
// moves only as many messages as the queue held at the start, so a job that is rejected again stays
// dead-lettered. It checks that all queues exist before it moves anything.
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

// resendAll resends the dead-lettered messages of one job queue. refused describes individual jobs
// that couldn't be resent, and the command continues despite them. A non-nil err stops the command.
func (b Broker) resendAll(ctx context.Context, q Queues) (refused, err error) {
	conns, err := b.Login.connectPair(ctx)
	if err != nil {
		return nil, err
	}
	defer conns.close()
	m := &bulkResend{queues: q, printer: b.Printer, now: b.Now, warned: map[string]bool{}}
	if err = (lock{conns: conns, queues: q, printer: b.Printer}).awaitForResend(ctx); err == nil {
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
		failure := fmt.Errorf("%w; %d of %d messages were resent, "+
			"and the rest remain in the dead-letter queue", queueError{q.Queue, err}, m.moved, m.total)
		if !isOutcomeKnown(err) && !errors.Is(err, errInterrupted) && !errors.Is(err, errDeliveryTimeout) {
			failure = fmt.Errorf("%w; up to %d jobs may now be in both the job queue and the dead-letter queue", failure, batchSize)
		}
		return refused, failure
	}
	b.Printer.result(q, "jobs resent: %d", m.moved)
	return refused, nil
}

// bulkResend is the state of an unfiltered resend for one queue. It holds only one message body in
// memory at a time.
//
// It works in batches: it publishes a batch, waits for the publisher confirms, and then
// acknowledges the originals. A job that can't be resent stays unacknowledged until the connection
// closes, which preserves its position in the dead-letter queue.
type bulkResend struct {
	queues  Queues
	in      *receiver
	out     *sender
	printer Printer
	now     func() time.Time

	total, moved int
	// prefetch is the current consumer's prefetch count. skippedBefore counts the jobs that earlier
	// consumers received and that couldn't be resent.
	prefetch, skippedBefore int
	// warned is the set of warnings that have already been printed.
	warned map[string]bool
}

// run moves the messages in batches. If ctx is cancelled, it finishes the current batch first, so
// that a signal never duplicates a job.
func (r *bulkResend) run(ctx context.Context) error {
	// Fetch one job at a time until the job queue has accepted one. If the resend fails, every
	// prefetched job is requeued, which counts toward the dead-letter queue's delivery limit.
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
			r.printer.progress(r.queues, "resent %d of %d messages", r.moved, r.total)
		}
	}
	// Cancel the consumer even after an error. The cancel waits until the queue has received the
	// acknowledgements, which closing the channel could otherwise lose.
	if cancelErr := r.in.cancel(); err == nil {
		err = cancelErr
	}
	return err
}

// moveBatch resends as many jobs as the consumer's free prefetch slots allow. After an error, it
// still acknowledges the jobs whose copies RabbitMQ has confirmed.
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

// skippedInPrefetch returns how many of the current consumer's prefetch slots are occupied by jobs
// that couldn't be resent.
func (r *bulkResend) skippedInPrefetch() int { return r.out.skipped - r.skippedBefore }

// renewConsumer replaces the consumer with a new one whose prefetch slots are all free. The old
// consumer's prefetch must be full, so that no delivery is in transit. A resend starts by fetching
// one job at a time; if endsTrial is set, the new consumer prefetches a full batch instead.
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

// nextJob returns the next job with its body buffered, or nil if the dead-letter queue is empty.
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

// warnIfForeignOrExpired prints a warning if the resent job j came from another queue or is an
// expired Celery task. A filtered resend would have skipped such a job. Each warning is printed
// only once.
func (r *bulkResend) warnIfForeignOrExpired(j *job) {
	sayOnce := func(remark string) {
		if !r.warned[remark] {
			r.warned[remark] = true
			r.printer.result(r.queues, "warning: resent %s", remark)
		}
	}
	if diedIn := deathsOf(j.properties).owningDeath(r.queues.Queue).queue; diedIn != "" && diedIn != r.queues.Queue {
		sayOnce("a job that was dead-lettered from a different queue; see docs/dead-letter-queues.md#use-your-own-dead-letter-exchange")
	}
	if celery.HasExpired(headersOf(j.properties), r.now()) {
		sayOnce("an expired Celery task, which the worker will discard")
	}
}
