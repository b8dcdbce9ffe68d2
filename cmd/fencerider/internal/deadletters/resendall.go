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
	m := &mover{queues: q, printer: b.Printer, now: b.Now, hasSaid: map[string]bool{}}
	if err = (lock{conns, q, b.Printer}).awaitForResend(ctx); err == nil {
		if m.total, err = conns.target.length(q.dead()); err != nil {
			err = queueError{q.dead(), err}
		}
	}
	if err == nil && m.total > 0 {
		m.out = b.newSender(ctx, conns.target, q, false)
		m.in = newReceiver(conns, q, b.mayBeAutoDelete(ctx, conns.target, q.dead()), m.out.awaitConfirms)
	}
	if !conns.outlastSignal() {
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
		if !isCertain(err) && !errors.Is(err, errInterrupted) && !errors.Is(err, errWithheld) {
			failure = fmt.Errorf("%w; up to %d jobs may be both in the queue and dead-lettered", failure, batchSize)
		}
		return refused, failure
	}
	b.Printer.result(q, "jobs sent again: %d", m.moved)
	return refused, nil
}

// mover is the unfiltered resend of one queue. It holds one body in memory.
//
// It works in rounds: it publishes a batch of messages, waits for their confirms, and acknowledges
// them. A refused job stays unacknowledged until its connection closes, and so keeps its position.
type mover struct {
	queues  Queues
	in      *receiver
	out     *sender
	printer Printer
	now     func() time.Time

	total, moved int
	// prefetch is that of the current consumer, and leftBefore counts the refused jobs of earlier
	// consumers.
	prefetch, leftBefore int
	// hasSaid has the remarks that were printed.
	hasSaid map[string]bool
}

// run stops at the end of a round when ctx ends, so a signal duplicates no job.
func (m *mover) run(ctx context.Context) error {
	// A failure requeues each fetched job, which counts toward a delivery limit. So jobs are fetched
	// one at a time until the queue has taken one.
	m.prefetch = 1
	err := m.in.setPrefetch(m.prefetch)
	if err == nil {
		err = m.in.consume(0)
	}
	for shown := time.Now(); err == nil && m.in.taken < m.total; {
		if err = interruption(ctx); err == nil {
			err = m.round()
		}
		if time.Since(shown) > progressInterval {
			shown = time.Now()
			m.printer.remark(m.queues, "%d of %d", m.moved, m.total)
		}
	}
	// After a failure, too, the queue must have the acknowledgements before the channel closes.
	if cancelErr := m.in.cancel(); err == nil {
		err = cancelErr
	}
	return err
}

// round moves as many jobs as the consumer can get. After an error, it still acknowledges the
// confirmed ones.
func (m *mover) round() error {
	confirmed, err := m.out.send(min(m.prefetch-m.stuck(), m.total-m.in.taken), m.take)
	isTrial := m.moved == 0
	if err == nil && m.in.taken < m.total && (isTrial || m.stuck() >= batchSize/2) {
		err = m.renewConsumer(isTrial && len(confirmed) > 0)
	}
	m.moved += len(confirmed)
	if ackErr := m.in.acknowledge(confirmed); err == nil {
		err = ackErr
	}
	for _, j := range confirmed {
		m.warnIfForeignOrExpired(j)
	}
	return err
}

// stuck counts the refused jobs that take up the prefetch of the current consumer.
func (m *mover) stuck() int { return m.out.left - m.leftBefore }

// renewConsumer starts a consumer with a whole prefetch. That of the old consumer is used up, so no
// delivery is on its way.
func (m *mover) renewConsumer(endsTrial bool) error {
	if endsTrial {
		m.prefetch = min(batchSize, m.total-m.in.taken)
		if err := m.in.setPrefetch(m.prefetch); err != nil {
			return err
		}
	}
	m.leftBefore = m.out.left
	return m.in.replaceConsumer()
}

// take returns the next job with its body, or nil if none is left.
func (m *mover) take() (*job, error) {
	j, err := m.in.next()
	if j != nil {
		return j, m.in.keepBody(j, io.Discard)
	}
	if err == nil {
		m.total = m.in.taken
	}
	return nil, err
}

// warnIfForeignOrExpired says once that a job was moved which a scan would have left.
func (m *mover) warnIfForeignOrExpired(j *job) {
	sayOnce := func(remark string) {
		if !m.hasSaid[remark] {
			m.hasSaid[remark] = true
			m.printer.result(m.queues, "has got %s", remark)
		}
	}
	if diedIn := deathsOf(j.properties).own(m.queues.Queue).queue; diedIn != "" && diedIn != m.queues.Queue {
		sayOnce("a job that died in another queue; see docs/dead-letters.md#your-own-dead-letter-exchange")
	}
	if celery.HasExpired(headersOf(j.properties), m.now()) {
		sayOnce("a Celery task whose expires has passed, which its worker discards")
	}
}
