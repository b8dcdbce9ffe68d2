package fence

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Bounds of the ending queue. Every ending that waits here has an entry in the
// log, so the limit of the log bounds the queue, too.
const (
	endingWorkers = 4
	endingBatch   = 256
	// After a call with endingsBusy endings or more, a lock waits briefly to collect the next
	// batch. Most of the cost of a call does not depend on its size.
	endingsBusy      = 16
	endingRetryFirst = 50 * time.Millisecond
	endingRetryMax   = 2 * time.Second
	endingCallTime   = 5 * time.Second
	// outcomesKept is how many outcomes are remembered. It exceeds the commits that a busy
	// sidecar ends in the time that a killed lease store can lose.
	outcomesKept = 32_768
)

// ending is a queued [leaseclient.Ending]. after, if set, is called once the store has it.
type ending struct {
	leaseclient.Ending
	after func()
	stays chan<- struct{}
}

// withdrawal receives the progress of the endings that withdraw a Begin, or that refuse a commit.
type withdrawal struct {
	// through is called when the store has all of the endings.
	through func()
	// stays is signalled whenever the store leaves one of the commits to settlement. Its buffer
	// holds one signal.
	stays chan struct{}
}

// endingQueue sends endings to the store in the background, and retries each until the store
// has it. The endings of one lock keep their order. A Begin of the lock may carry them, which
// saves the store a write.
type endingQueue struct {
	c *Coordinator

	mu sync.Mutex
	// locks has a record for each lock that is not idle, or has a gathering.
	locks map[string]*lockEndings
	// ready has the locks whose endings wait for one of the queue's goroutines. A Begin may have
	// taken those endings meanwhile.
	ready []*lockEndings
	left  int
	wake  chan struct{}
	empty chan struct{}
	// kept is a ring buffer of the latest endings that were sent. Once it is full, oldest is the
	// next index to overwrite.
	kept   []leaseclient.Ending
	oldest int
}

// newEndingQueue starts the workers.
func newEndingQueue(c *Coordinator) *endingQueue {
	e := &endingQueue{
		c: c, locks: make(map[string]*lockEndings), wake: make(chan struct{}, endingWorkers), empty: make(chan struct{}),
	}
	for range endingWorkers {
		c.spawn(e.work)
	}
	return e
}

// add puts endings of one lock into the queue. w is empty if nobody waits for them.
func (e *endingQueue) add(lockKey string, endings []leaseclient.Ending, w withdrawal) {
	items := make([]ending, len(endings))
	for i, v := range endings {
		items[i].Ending, items[i].stays = v, w.stays
	}
	items[len(items)-1].after = w.through
	e.mu.Lock()
	defer e.mu.Unlock()
	e.left += len(items)
	l := e.lock(lockKey)
	l.gathering.ended(len(items))
	l.enqueue(items)
}

// next takes a lock and up to a batch of its endings.
func (e *endingQueue) next() (*lockEndings, []ending) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for len(e.ready) > 0 {
		l := e.ready[0]
		e.ready = e.ready[1:]
		if l.state == endingsReady {
			l.state, l.due = endingsSending, false
			return l, l.queue[:min(len(l.queue), endingBatch)]
		}
	}
	return nil, nil
}

// piggyback returns the endings of a lock that a Begin or a release can carry. They stay in the queue
// until returned is called. piggyback returns none while other endings of the lock are in flight, or
// if they are due for a request of their own.
func (e *endingQueue) piggyback(key string) []leaseclient.Ending {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.locks[key]
	if l == nil || l.state == endingsSending || l.due {
		return nil
	}
	var out []leaseclient.Ending
	for _, v := range l.queue {
		if !v.Forget || len(out) == endingBatch {
			break
		}
		out, l.state = append(out, v.Ending), endingsSending
	}
	return out
}

// outcomes returns, by commit id, the outcomes of those log entries that this process has already
// ended. The store may not have these outcomes yet, or may have lost them.
func (e *endingQueue) outcomes(entries []leaseclient.Entry) map[string]leaseclient.Outcome {
	attempts := make(map[string]string)
	for _, v := range entries {
		attempts[v.ID] = v.Attempt
	}
	out := make(map[string]leaseclient.Outcome)
	note := func(v leaseclient.Ending) {
		if v.Attempt != "" && attempts[v.ID] == v.Attempt {
			out[v.ID] = v.Outcome
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range e.kept {
		note(v)
	}
	if l := e.locks[entries[0].LockKey]; l != nil {
		for _, v := range l.queue {
			note(v.Ending)
		}
	}
	return out
}

// settled remembers the outcomes of a settlement.
func (e *endingQueue) settled(endings []leaseclient.Ending) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range endings {
		e.keep(v)
	}
}

// keep remembers an ending. The caller holds e.mu.
func (e *endingQueue) keep(v leaseclient.Ending) {
	v.Receipt = ""
	if len(e.kept) < outcomesKept {
		e.kept = append(e.kept, v)
		return
	}
	e.kept[e.oldest] = v
	e.oldest = (e.oldest + 1) % outcomesKept
}

// returned completes a call of lend for n endings. ended says whether the store has them.
func (e *endingQueue) returned(key string, n int, ended bool) {
	switch {
	case n == 0:
	case ended:
		e.done(key, n, nil, true)
	default:
		e.mu.Lock()
		defer e.mu.Unlock()
		e.locks[key].broughtBack()
	}
}

// done removes the first n endings of a lock from the queue. Those whose ids are in repeat are
// queued again after a pause. busy says that more endings, or a Begin that can carry them, will
// probably follow.
func (e *endingQueue) done(key string, n int, repeat []string, busy bool) {
	e.mu.Lock()
	l := e.locks[key]
	var after []func()
	var again []ending
	for _, v := range l.queue[:n] {
		// Remember repeated endings too: they are in no queue during their pause, and settlement
		// must know their outcomes.
		e.keep(v.Ending)
		if slices.Contains(repeat, v.ID) {
			again = append(again, v)
			select {
			case v.stays <- struct{}{}:
			default:
			}
			continue
		}
		e.left--
		if v.after != nil {
			after = append(after, v.after)
		}
	}
	l.queue, l.pauses = slices.Clone(l.queue[n:]), nil
	l.afterCall(busy)
	if e.left == 0 {
		close(e.empty)
		e.empty = make(chan struct{})
	}
	e.mu.Unlock()
	call := func() {
		for _, f := range after {
			f()
		}
	}
	if len(again) == 0 {
		call()
		return
	}
	// Call the callbacks of this batch only after its repeated endings are through.
	last := &again[len(again)-1]
	if last.after != nil {
		after = append(after, last.after)
	}
	last.after = call
	e.c.spawn(func() {
		if retry.Sleep(e.c.work, settlePoll) {
			e.mu.Lock()
			defer e.mu.Unlock()
			e.lock(key).enqueue(again)
		}
	})
}

// work sends endings until the coordinator ends.
func (e *endingQueue) work() {
	for {
		l, batch := e.next()
		if l == nil {
			select {
			case <-e.wake:
				continue
			case <-e.c.work.Done():
				return
			}
		}
		err := e.send(l.key, batch)
		settling, _ := errors.AsType[*leaseclient.SettlingError](err)
		switch {
		case err == nil:
			e.done(l.key, len(batch), nil, len(batch) >= endingsBusy && len(batch) < endingBatch)
		case settling != nil:
			// A settler holds the claim on these commits. Retry until it has ended them or its
			// claim has expired.
			e.done(l.key, len(batch), settling.IDs, false)
		case permanent(err):
			// The request is invalid, and retrying it would block the lock's queue for ever. The
			// entries stay in the log, where settlement finds them.
			e.c.failed("end commits", err)
			e.done(l.key, len(batch), nil, false)
		default:
			e.c.failed("end commits", err)
			e.later(l)
		}
	}
}

// later retries a lock's endings after a backoff. Other locks continue meanwhile, so that one
// corrupt lock does not block the rest.
func (e *endingQueue) later(l *lockEndings) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if l.pauses == nil {
		l.pauses = &retry.Backoff{First: endingRetryFirst, Max: endingRetryMax}
	}
	l.wait(endingsPaused, l.pauses.Next())
}

// permanent reports whether repeating an ending cannot help.
func permanent(err error) bool {
	_, invalid := errors.AsType[*leaseclient.InvalidError](err)
	return invalid
}

func (e *endingQueue) send(key string, batch []ending) error {
	ctx, cancel := context.WithTimeout(e.c.work, endingCallTime)
	defer cancel()
	endings := make([]leaseclient.Ending, len(batch))
	for i, v := range batch {
		endings[i] = v.Ending
	}
	return e.c.opts.Log.End(ctx, key, "", endings)
}

// drain waits until the queue is empty.
func (e *endingQueue) drain(ctx context.Context) error {
	for {
		e.mu.Lock()
		left, empty := e.left, e.empty
		e.mu.Unlock()
		if left == 0 {
			return nil
		}
		select {
		case <-empty:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
