package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// Size limits for a scan of a dead-letter queue.
const (
	maxScanMessages = 10_000
	// maxWindowBytes is the size of the largest queue that a scan reads with a single consumer. A
	// larger queue is split among several consumers.
	maxWindowBytes = 64 << 20
	// maxConsumers limits how many consumers hold messages during a scan. When a channel closes, a
	// quorum queue requeues the messages of up to 32 consumers in order, but reorders them if there
	// are more consumers.
	maxConsumers = 30
	// maxBufferedBytes limits the total size of the messages that a resend buffers in memory. A
	// single larger message is still buffered, on its own.
	maxBufferedBytes = 20 << 20
)

// scan reads all messages of a dead-letter queue without acknowledging them, resends or drops those
// that t selects, and requeues the rest.
func (b Broker) scan(ctx context.Context, q Queues, t scanTask) (err error) {
	conns, err := b.Login.connectPair(ctx)
	if err != nil {
		return err
	}
	defer conns.close()
	h := &amqpScan{conns: conns, queues: q, printer: b.Printer, now: b.Now, windowBytes: cmp.Or(b.windowBytes, maxWindowBytes)}
	h.settings, err = b.prepareScan(ctx, conns, q, t.verb)
	var out *sender
	if err == nil && t.verb == Resend {
		out = b.newSender(ctx, conns.target, q, true)
	}
	// From here on, a signal such as Ctrl-C prevents further changes but leaves the connections
	// open, so that the held messages can be requeued in order.
	if !conns.detachFromSignal() {
		return errInterrupted
	}
	if err != nil {
		return err
	}

	defer func() {
		if out != nil {
			err = errors.Join(out.finish(b.Printer), err)
		}
		if backErr := h.requeueHeld(releaseTimeout); err == nil {
			err = backErr
		}
	}()
	all, err := h.readAll(&bodyBudget{acceptsAny: out != nil})
	if err != nil {
		return err
	}
	chosen, err := t.choose(all)
	for err == nil && len(chosen) > 0 {
		if chosen, err = h.applyToBuffered(ctx, t, out, chosen); err == nil && len(chosen) > 0 {
			chosen, err = h.rescan(ctx, chosen)
		}
	}
	return err
}

// amqpScan is the state of one scan, which holds all messages of a dead-letter queue
// unacknowledged.
type amqpScan struct {
	conns    connPair
	queues   Queues
	settings scanSettings
	printer  Printer
	now      func() time.Time
	// windowBytes is the size of the largest queue that is read with a single consumer.
	windowBytes int

	// in receives the dead-lettered messages. It is nil while the scan holds no messages.
	in *receiver
	// held lists the delivered messages, indexed by [Message.position]. removed counts how many of
	// them have been acknowledged.
	held    []heldJob
	removed int
}

type heldJob struct {
	*job
	// isBuffered is set if the job's properties and body are still in memory, so that it can be
	// resent.
	isBuffered bool
}

// bodyBudget decides which message bodies a scan buffers in memory, within [maxBufferedBytes].
type bodyBudget struct {
	// acceptsAny allows any message to be buffered. It is set for the first scan of a resend, when
	// the selection isn't known yet.
	acceptsAny bool
	// wanted and sizes are used when a resend scans the queue again, for selected messages whose
	// bodies it couldn't buffer before. wanted counts those messages by [Message.Name], and sizes
	// is the set of their body sizes.
	wanted map[string]int
	sizes  map[int]bool
	bytes  int
}

// mayBuffer reports whether j's body is worth buffering, judging only by its size, because the body
// hasn't been read yet. A repeated scan accepts at least one job of any size, so that it always
// makes progress.
func (b *bodyBudget) mayBuffer(j *job) bool {
	fits := b.bytes+j.headerSize+j.size <= maxBufferedBytes
	return b.acceptsAny && fits || b.sizes[j.size] && (fits || b.bytes == 0)
}

// reserve reports whether j's body should stay in memory, and if so charges it to the budget. It is
// called after the body has been read, when the message's name is known.
func (b *bodyBudget) reserve(j *job, name string) bool {
	if !b.acceptsAny {
		if b.wanted[name] == 0 {
			return false
		}
		b.wanted[name]--
	}
	b.bytes += j.headerSize + j.size
	return true
}

// readAll reads the whole dead-letter queue without acknowledging anything, and returns a
// description of each message.
func (sc *amqpScan) readAll(k *bodyBudget) ([]Message, error) {
	dead := sc.queues.deadQueue()
	total, err := sc.conns.target.length(dead)
	if err != nil {
		return nil, queueError{dead, err}
	}
	if total > maxScanMessages {
		return nil, sc.queues.tooManyError(total)
	}
	sc.held, sc.removed = nil, 0
	consumers := sc.settings.crashedConsumers
	var all []Message
	if total > 0 {
		sc.in = newReceiver(sc.conns, sc.queues, sc.settings.isAutoDelete, func() error { return nil })
		if all, err = sc.readWindows(total, k); err != nil {
			return nil, queueError{dead, err}
		}
		consumers += sc.in.consumers
	}

	// Check for other consumers again. A client that ignores the lock may have started at the same
	// time as this scan and taken some of the messages.
	state, err := sc.conns.target.state(dead)
	if err == nil && state.consumers > consumers {
		err = errConsumed
	}
	if err != nil {
		return nil, queueError{dead, err}
	}
	return all, nil
}

// readWindows reads total messages in windows, with one consumer per window. Each consumer starts
// when the previous consumer has received its whole window.
//
// The last consumer also receives the messages that arrive during the scan, so that none is left
// ready in the queue. It has a higher priority than the others. Otherwise a new message could go to
// an earlier consumer when an acknowledgement frees a prefetch slot, and be requeued out of order.
func (sc *amqpScan) readWindows(total int, k *bodyBudget) (all []Message, err error) {
	window := total
	// Split the queue into windows only if it is large. A single consumer receives all messages in
	// one step, which preserves their order even if the command is killed.
	if total*sc.settings.meanBytes > sc.windowBytes && !sc.settings.allowsOneConsumer {
		window = (total + maxConsumers - 1) / maxConsumers
	}
	for shown := time.Now(); len(all) < total; {
		if len(all)%window == 0 {
			prefetch, priority := window, int64(lowPriority)
			if total-len(all) <= window {
				prefetch, priority = math.MaxUint16, 0
			}
			if err := sc.in.setPrefetch(prefetch); err != nil {
				return nil, err
			}
			if err := sc.in.consume(priority); err != nil {
				return nil, err
			}
		}
		j, err := sc.in.next()
		if j == nil {
			return all, err
		}
		msg, err := sc.hold(j, k)
		if err != nil {
			return nil, err
		}
		if all = append(all, msg); len(all)%1000 == 0 || time.Since(shown) > progressInterval {
			shown = time.Now()
			sc.printer.progress(sc.queues, "read %d of %d dead-lettered messages", len(all), total)
		}
	}
	return all, nil
}

// hold reads j's body, adds j to the held messages, and returns its description. The body stays in
// memory only if the budget k allows it.
func (sc *amqpScan) hold(j *job, k *bodyBudget) (Message, error) {
	m := newMessageDigester(j.properties, sc.queues.Queue)
	read, mayKeep := sc.in.streamBody, k.mayBuffer(j)
	if mayKeep {
		read = sc.in.bufferBody
	}
	if err := read(j, m); err != nil {
		return Message{}, err
	}
	msg := m.describe(sc.now())
	msg.position = len(sc.held)
	isKept := mayKeep && k.reserve(j, msg.Name)
	if !isKept {
		j.properties, j.body = nil, nil
	}
	sc.held = append(sc.held, heldJob{j, isKept})
	return msg, nil
}

// rescan requeues all held messages and reads the queue again, this time buffering the bodies of
// the messages in remaining. It returns those that are still in the queue, with their new
// positions.
func (sc *amqpScan) rescan(ctx context.Context, remaining []Message) (found []Message, err error) {
	if err := interruption(ctx); err != nil {
		return nil, err
	}
	if err := sc.requeueHeld(replyTimeout); err != nil {
		return nil, err
	}
	if err := sc.conns.source.openChannel(); err != nil {
		return nil, queueError{sc.queues.deadQueue(), err}
	}
	// Use the mean body size that the previous scan measured, because RabbitMQ's statistics may not
	// have included a size.
	bytes := 0
	for _, j := range sc.held {
		bytes += j.size
	}
	sc.settings.meanBytes = bytes / len(sc.held)
	k := &bodyBudget{wanted: map[string]int{}, sizes: map[int]bool{}}
	byName := map[string][]Message{}
	for _, msg := range remaining {
		k.wanted[msg.Name]++
		k.sizes[msg.Bytes] = true
		byName[msg.Name] = append(byName[msg.Name], msg)
	}
	all, err := sc.readAll(k)
	for _, seen := range all {
		if equal := byName[seen.Name]; len(equal) > 0 {
			equal[0].position = seen.position
			found = append(found, equal[0])
			byName[seen.Name] = equal[1:]
		}
	}
	return found, err
}

// applyToBuffered resends the messages through out, or drops them if out is nil. A resend stops at
// the first message whose body isn't in memory. That message and all later ones are returned in
// remaining.
func (sc *amqpScan) applyToBuffered(ctx context.Context, t scanTask, out *sender, messages []Message) (remaining []Message, err error) {
	end := slices.IndexFunc(messages, func(msg Message) bool { return out != nil && !sc.held[msg.position].isBuffered })
	if end < 0 {
		end = len(messages)
	}
	for batch := range slices.Chunk(messages[:end], batchSize) {
		if err := interruption(ctx); err != nil {
			return nil, err
		}
		if err := sc.applyBatch(t, out, batch); err != nil {
			return nil, err
		}
	}
	return messages[end:], nil
}

// applyBatch resends or drops one batch of messages. If a resend fails partway, the messages whose
// copies RabbitMQ has confirmed are still removed from the dead-letter queue.
func (sc *amqpScan) applyBatch(t scanTask, out *sender, messages []Message) error {
	jobs := make([]*job, len(messages))
	for i, msg := range messages {
		jobs[i] = sc.held[msg.position].job
	}
	var sendErr error
	if out != nil {
		unsent := jobs
		jobs, sendErr = out.send(len(unsent), func() (*job, error) {
			next := unsent[0]
			unsent = unsent[1:]
			return next, nil
		})
		messages = slices.DeleteFunc(slices.Clone(messages), func(msg Message) bool { return !slices.Contains(jobs, sc.held[msg.position].job) })
	}
	removeErr := sc.remove(jobs)
	if removeErr == nil && len(messages) > 0 {
		t.onApplied(messages)
	}

	switch {
	case sendErr == nil && removeErr == nil:
		return nil
	case out == nil:
		return fmt.Errorf("%w; up to %d more messages may have been deleted",
			queueError{sc.queues.deadQueue(), removeErr}, len(messages))
	case removeErr == nil && isOutcomeKnown(sendErr):
		return queueError{sc.queues.Queue, sendErr}
	case sendErr == nil:
		sendErr = removeErr
	}
	return fmt.Errorf("%w; up to %d more jobs may now be in both the job queue and the dead-letter queue",
		queueError{sc.queues.Queue, sendErr}, batchSize)
}

// remove acknowledges messages, and waits until the dead-letter queue has received the
// acknowledgements. The wait is needed because a RabbitMQ channel buffers acknowledgements while
// its quorum queue is lagging, and loses them if it closes. remove therefore starts and cancels an
// extra consumer: the queue itself answers those requests, which shows that it has caught up.
func (sc *amqpScan) remove(jobs []*job) error {
	if len(jobs) == 0 {
		return nil
	}
	if err := sc.in.acknowledge(jobs); err != nil {
		return err
	}
	if err := sc.in.consume(lowPriority); err != nil {
		return err
	}
	// Use basic.qos as a barrier. RabbitMQ replies only after it has handled the consume above, and
	// by then the channel has forwarded all buffered acknowledgements to the queue.
	if err := sc.in.setPrefetch(1); err != nil {
		return err
	}
	sc.removed += len(jobs)
	return sc.in.cancel()
}

// requeueHeld requeues the held messages, and waits until they are back in the queue so that the
// next scan finds them. RabbitMQ doesn't confirm a requeue, so requeueHeld polls the queue length,
// even after a signal. A failed poll stops the wait but isn't an error.
func (sc *amqpScan) requeueHeld(timeout time.Duration) error {
	if sc.in == nil {
		return nil
	}
	expected := sc.in.received - sc.removed
	sc.in = nil
	if err := sc.conns.source.closeChannel(); err != nil {
		return queueError{sc.queues.deadQueue(), err}
	}
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(pollInterval) {
		// The queue may never reach the expected length, because requeued messages can expire. The
		// scan's consumers disappear in the same step that requeues their messages, so check for
		// that too.
		s, err := sc.conns.target.state(sc.queues.deadQueue())
		isLate := time.Since(start) > releaseTimeout
		if err != nil || s.ready >= expected || isLate && s.consumers <= sc.settings.crashedConsumers {
			break
		}
	}
	return nil
}
