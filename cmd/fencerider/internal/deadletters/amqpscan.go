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

// The limits of a scan.
const (
	maxScanMessages = 10_000
	// maxWindowBytes is the size up to which one consumer takes the whole queue.
	maxWindowBytes = 64 << 20
	// maxConsumers bounds the consumers that hold messages. When a channel closes or dies, a quorum
	// queue requeues the messages of up to 32 consumers in order, and shuffles those of more.
	maxConsumers = 30
	// maxBufferedBytes bounds the messages that a resend keeps in memory, unless a single one is larger.
	maxBufferedBytes = 20 << 20
)

// scan holds all messages of a dead-letter queue, changes the selected ones, and requeues the rest.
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
	// Once messages are held, a signal only prevents further changes.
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

// amqpScan holds all messages of a dead-letter queue unacknowledged.
type amqpScan struct {
	conns    connPair
	queues   Queues
	settings scanSettings
	printer  Printer
	now      func() time.Time
	// windowBytes is the size up to which one consumer takes the whole queue.
	windowBytes int

	// in is nil while nothing is held.
	in *receiver
	// held has the job of each letter, by its place. removed counts those that were acknowledged.
	held    []heldJob
	removed int
}

type heldJob struct {
	*job
	// isBuffered is set if the job still has its properties and its body.
	isBuffered bool
}

// bodyBudget decides which jobs a scan keeps in memory.
type bodyBudget struct {
	// acceptsAny is set for the first scan of a resend, which doesn't know its selection yet.
	acceptsAny bool
	// wanted counts the selected jobs by their names in a later scan, and sizes has their sizes.
	wanted map[string]int
	sizes  map[int]bool
	bytes  int
}

// mayBuffer is asked before the body is read. A later scan keeps at least one job, however large.
func (b *bodyBudget) mayBuffer(j *job) bool {
	fits := b.bytes+j.headerSize+j.size <= maxBufferedBytes
	return b.acceptsAny && fits || b.sizes[j.size] && (fits || b.bytes == 0)
}

// reserve is asked when the job's name is known.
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

// readAll holds and describes all messages.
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

	// A client that ignores the lock may have begun in the same moment, and have some of the messages.
	state, err := sc.conns.target.state(dead)
	if err == nil && state.consumers > consumers {
		err = errConsumed
	}
	if err != nil {
		return nil, queueError{dead, err}
	}
	return all, nil
}

// readWindows starts each consumer when the previous one has received its whole window. The last
// consumer also takes the messages that arrive during the scan, so that none waits, and its higher
// priority keeps them behind the others when an acknowledgement makes room in an earlier window.
func (sc *amqpScan) readWindows(total int, k *bodyBudget) (all []Message, err error) {
	window := total
	// One consumer takes all messages in one step, so that even a kill keeps their order.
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
			sc.printer.progress(sc.queues, "read %d of %d dead letters", len(all), total)
		}
	}
	return all, nil
}

// hold reads the body of a job, and returns its description.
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

// rescan requeues all messages, and scans them again for the bodies of some. It returns those of
// the given letters that are still there, with their new places.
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
	// This scan has measured the queue, even if the facts did not know its size.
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

// applyToBuffered drops letters, or resends them up to the first one whose body is not in memory. It
// returns the remaining letters. out is nil for a drop.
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

// applyBatch resends or drops one batch. After an error, it still removes the letters whose jobs are
// confirmed.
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
		return fmt.Errorf("%w; up to %d further letters may be deleted", queueError{sc.queues.deadQueue(), removeErr}, len(messages))
	case removeErr == nil && isOutcomeKnown(sendErr):
		return queueError{sc.queues.Queue, sendErr}
	case sendErr == nil:
		sendErr = removeErr
	}
	return fmt.Errorf("%w; up to %d further jobs may be in the queue, and stay dead letters, too", queueError{sc.queues.Queue, sendErr}, batchSize)
}

// remove acknowledges messages, and waits until their queue has the acknowledgements. A channel
// holds them back while its quorum queue is behind, and loses them if it closes. The queue itself
// answers a consume and a cancel, so a further consumer proves them.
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
	// The reply to basic.qos comes after the consume. By then the channel has passed on all that it
	// held back.
	if err := sc.in.setPrefetch(1); err != nil {
		return err
	}
	sc.removed += len(jobs)
	return sc.in.cancel()
}

// requeueHeld requeues the held messages, and waits for them, so that the next scan finds them.
// RabbitMQ does not announce their return, so it polls, also after a signal. A failed poll only
// ends that wait.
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
		// The consumers end in the same step that requeues their messages, some of which may expire.
		s, err := sc.conns.target.state(sc.queues.deadQueue())
		isLate := time.Since(start) > releaseTimeout
		if err != nil || s.ready >= expected || isLate && s.consumers <= sc.settings.crashedConsumers {
			break
		}
	}
	return nil
}
