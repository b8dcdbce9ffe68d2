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
	maxLetters = 10_000
	// maxWindowBytes is the size up to which one consumer takes the whole queue.
	maxWindowBytes = 64 << 20
	// maxConsumers bounds the consumers that hold messages. When a channel closes or dies, a quorum
	// queue requeues the messages of up to 32 consumers in order, and shuffles those of more.
	maxConsumers = 30
	// maxKeptBytes bounds the messages that a resend keeps in memory, unless a single one is larger.
	maxKeptBytes = 20 << 20
)

// scan holds all messages of a dead-letter queue, changes the selected ones, and requeues the rest.
func (b Broker) scan(ctx context.Context, q Queues, t task) (err error) {
	conns, err := b.Login.connectPair(ctx)
	if err != nil {
		return err
	}
	defer conns.close()
	h := &holder{conns: conns, queues: q, printer: b.Printer, now: b.Now, windowBytes: cmp.Or(b.windowBytes, maxWindowBytes)}
	h.terms, err = b.prepareScan(ctx, conns, q, t.verb)
	var out *sender
	if err == nil && t.verb == Resend {
		out = b.newSender(ctx, conns.target, q, true)
	}
	// Once messages are held, a signal only prevents further changes.
	if !conns.outlastSignal() {
		return errInterrupted
	}
	if err != nil {
		return err
	}

	defer func() {
		if out != nil {
			err = errors.Join(out.finish(b.Printer), err)
		}
		if backErr := h.giveBack(settleTime); err == nil {
			err = backErr
		}
	}()
	all, err := h.takeAll(&keeper{keepsAny: out != nil})
	if err != nil {
		return err
	}
	chosen, err := t.choose(all)
	for err == nil && len(chosen) > 0 {
		if chosen, err = h.changeKept(ctx, t, out, chosen); err == nil && len(chosen) > 0 {
			chosen, err = h.takeAgain(ctx, chosen)
		}
	}
	return err
}

// holder holds all messages of a dead-letter queue unacknowledged.
type holder struct {
	conns   pair
	queues  Queues
	terms   scanTerms
	printer Printer
	now     func() time.Time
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
	// isKept is set if the job still has its properties and its body.
	isKept bool
}

// keeper decides which jobs a scan keeps in memory.
type keeper struct {
	// keepsAny is set for the first scan of a resend, which doesn't know its selection yet.
	keepsAny bool
	// wanted counts the selected jobs by their names in a later scan, and sizes has their sizes.
	wanted map[string]int
	sizes  map[int]bool
	bytes  int
}

// mayKeep is asked before the body is read. A later scan keeps at least one job, however large.
func (k *keeper) mayKeep(j *job) bool {
	fits := k.bytes+j.headerSize+j.size <= maxKeptBytes
	return k.keepsAny && fits || k.sizes[j.size] && (fits || k.bytes == 0)
}

// keeps is asked when the job's name is known.
func (k *keeper) keeps(j *job, name string) bool {
	if !k.keepsAny {
		if k.wanted[name] == 0 {
			return false
		}
		k.wanted[name]--
	}
	k.bytes += j.headerSize + j.size
	return true
}

// takeAll holds and describes all messages.
func (h *holder) takeAll(k *keeper) ([]Letter, error) {
	dead := h.queues.dead()
	total, err := h.conns.target.length(dead)
	if err != nil {
		return nil, queueError{dead, err}
	}
	if total > maxLetters {
		return nil, h.queues.tooMany(total)
	}
	h.held, h.removed = nil, 0
	consumers := h.terms.crashedConsumers
	var all []Letter
	if total > 0 {
		h.in = newReceiver(h.conns, h.queues, h.terms.isAutoDelete, func() error { return nil })
		if all, err = h.takeWindows(total, k); err != nil {
			return nil, queueError{dead, err}
		}
		consumers += h.in.consumers
	}

	// A client that ignores the lock may have begun in the same moment, and have some of the messages.
	state, err := h.conns.target.state(dead)
	if err == nil && state.consumers > consumers {
		err = errConsumed
	}
	if err != nil {
		return nil, queueError{dead, err}
	}
	return all, nil
}

// takeWindows starts each consumer when the previous one has received its whole window. The last
// consumer also takes the messages that arrive during the scan, so that none waits, and its higher
// priority keeps them behind the others when an acknowledgement makes room in an earlier window.
func (h *holder) takeWindows(total int, k *keeper) (all []Letter, err error) {
	window := total
	// One consumer takes all messages in one step, so that even a kill keeps their order.
	if total*h.terms.meanBytes > h.windowBytes && !h.terms.allowsOneConsumer {
		window = (total + maxConsumers - 1) / maxConsumers
	}
	for shown := time.Now(); len(all) < total; {
		if len(all)%window == 0 {
			prefetch, priority := window, int64(lowPriority)
			if total-len(all) <= window {
				prefetch, priority = math.MaxUint16, 0
			}
			if err := h.in.setPrefetch(prefetch); err != nil {
				return nil, err
			}
			if err := h.in.consume(priority); err != nil {
				return nil, err
			}
		}
		j, err := h.in.next()
		if j == nil {
			return all, err
		}
		l, err := h.hold(j, k)
		if err != nil {
			return nil, err
		}
		if all = append(all, l); len(all)%1000 == 0 || time.Since(shown) > progressInterval {
			shown = time.Now()
			h.printer.remark(h.queues, "read %d of %d dead letters", len(all), total)
		}
	}
	return all, nil
}

// hold reads the body of a job, and returns its description.
func (h *holder) hold(j *job, k *keeper) (Letter, error) {
	m := newMessage(j.properties, h.queues.Queue)
	read, mayKeep := h.in.streamBody, k.mayKeep(j)
	if mayKeep {
		read = h.in.keepBody
	}
	if err := read(j, m); err != nil {
		return Letter{}, err
	}
	l := m.describe(h.now())
	l.place = len(h.held)
	isKept := mayKeep && k.keeps(j, l.Name)
	if !isKept {
		j.properties, j.body = nil, nil
	}
	h.held = append(h.held, heldJob{j, isKept})
	return l, nil
}

// takeAgain requeues all messages, and scans them again for the bodies of some. It returns those of
// the given letters that are still there, with their new places.
func (h *holder) takeAgain(ctx context.Context, remaining []Letter) (found []Letter, err error) {
	if err := interruption(ctx); err != nil {
		return nil, err
	}
	if err := h.giveBack(replyTime); err != nil {
		return nil, err
	}
	if err := h.conns.source.openChannel(); err != nil {
		return nil, queueError{h.queues.dead(), err}
	}
	// This scan has measured the queue, even if the facts did not know its size.
	bytes := 0
	for _, j := range h.held {
		bytes += j.size
	}
	h.terms.meanBytes = bytes / len(h.held)
	k := &keeper{wanted: map[string]int{}, sizes: map[int]bool{}}
	byName := map[string][]Letter{}
	for _, l := range remaining {
		k.wanted[l.Name]++
		k.sizes[l.Bytes] = true
		byName[l.Name] = append(byName[l.Name], l)
	}
	all, err := h.takeAll(k)
	for _, seen := range all {
		if equal := byName[seen.Name]; len(equal) > 0 {
			equal[0].place = seen.place
			found = append(found, equal[0])
			byName[seen.Name] = equal[1:]
		}
	}
	return found, err
}

// changeKept drops letters, or resends them up to the first one whose body is not in memory. It
// returns the remaining letters. out is nil for a drop.
func (h *holder) changeKept(ctx context.Context, t task, out *sender, letters []Letter) (remaining []Letter, err error) {
	end := slices.IndexFunc(letters, func(l Letter) bool { return out != nil && !h.held[l.place].isKept })
	if end < 0 {
		end = len(letters)
	}
	for batch := range slices.Chunk(letters[:end], batchSize) {
		if err := interruption(ctx); err != nil {
			return nil, err
		}
		if err := h.change(t, out, batch); err != nil {
			return nil, err
		}
	}
	return letters[end:], nil
}

// change resends or drops one batch. After an error, it still removes the letters whose jobs are
// confirmed.
func (h *holder) change(t task, out *sender, letters []Letter) error {
	jobs := make([]*job, len(letters))
	for i, l := range letters {
		jobs[i] = h.held[l.place].job
	}
	var sendErr error
	if out != nil {
		unsent := jobs
		jobs, sendErr = out.send(len(unsent), func() (*job, error) {
			next := unsent[0]
			unsent = unsent[1:]
			return next, nil
		})
		letters = slices.DeleteFunc(slices.Clone(letters), func(l Letter) bool { return !slices.Contains(jobs, h.held[l.place].job) })
	}
	removeErr := h.remove(jobs)
	if removeErr == nil && len(letters) > 0 {
		t.changed(letters)
	}

	switch {
	case sendErr == nil && removeErr == nil:
		return nil
	case out == nil:
		return fmt.Errorf("%w; up to %d further letters may be deleted", queueError{h.queues.dead(), removeErr}, len(letters))
	case removeErr == nil && isCertain(sendErr):
		return queueError{h.queues.Queue, sendErr}
	case sendErr == nil:
		sendErr = removeErr
	}
	return fmt.Errorf("%w; up to %d further jobs may be in the queue, and stay dead letters, too", queueError{h.queues.Queue, sendErr}, batchSize)
}

// remove acknowledges messages, and waits until their queue has the acknowledgements. A channel
// holds them back while its quorum queue is behind, and loses them if it closes. The queue itself
// answers a consume and a cancel, so a further consumer proves them.
func (h *holder) remove(jobs []*job) error {
	if len(jobs) == 0 {
		return nil
	}
	if err := h.in.acknowledge(jobs); err != nil {
		return err
	}
	if err := h.in.consume(lowPriority); err != nil {
		return err
	}
	// The reply to basic.qos comes after the consume. By then the channel has passed on all that it
	// held back.
	if err := h.in.setPrefetch(1); err != nil {
		return err
	}
	h.removed += len(jobs)
	return h.in.cancel()
}

// giveBack requeues the held messages, and waits for them, so that the next scan finds them.
// RabbitMQ does not announce their return, so it polls, also after a signal. A failed poll only
// ends that wait.
func (h *holder) giveBack(timeout time.Duration) error {
	if h.in == nil {
		return nil
	}
	expected := h.in.taken - h.removed
	h.in = nil
	if err := h.conns.source.closeChannel(); err != nil {
		return queueError{h.queues.dead(), err}
	}
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(pollInterval) {
		// The consumers end in the same step that requeues their messages, some of which may expire.
		s, err := h.conns.target.state(h.queues.dead())
		isLate := time.Since(start) > settleTime
		if err != nil || s.waiting >= expected || isLate && s.consumers <= h.terms.crashedConsumers {
			break
		}
	}
	return nil
}
