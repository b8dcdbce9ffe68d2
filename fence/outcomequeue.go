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
	outcomeWorkers  = 4
	maxOutcomeBatch = 256
	// After a call with busyOutcomeBatch endings or more, a lock waits briefly to collect the next
	// batch. Most of the cost of a call does not depend on its size.
	busyOutcomeBatch   = 16
	outcomeRetryFirst  = 50 * time.Millisecond
	outcomeRetryMax    = 2 * time.Second
	outcomeCallTimeout = 5 * time.Second
	// maxRecentOutcomes is how many outcomes are remembered. It exceeds the commits that a busy
	// sidecar ends in the time that a killed lease store can lose.
	maxRecentOutcomes = 32_768
)

// queuedOutcome is a queued [leaseclient.Ending]. after, if set, is called once the store has it.
type queuedOutcome struct {
	leaseclient.Ending
	onStored        func()
	needsSettlement chan<- struct{}
}

// outcomeWaiter receives the progress of the endings that withdraw a Begin, or that refuse a commit.
type outcomeWaiter struct {
	// onStored is called when the store has all of the endings.
	onStored func()
	// needsSettlement is signalled whenever the store leaves one of the commits to settlement. Its buffer
	// holds one signal.
	needsSettlement chan struct{}
}

// outcomeQueue sends endings to the store in the background, and retries each until the store
// has it. The endings of one lock keep their order. A Begin of the lock may carry them, which
// saves the store a write.
type outcomeQueue struct {
	c *Coordinator

	mu sync.Mutex
	// locks has a record for each lock that is not idle, or has a gathering.
	locks map[string]*lockOutcomes
	// ready has the locks whose endings wait for one of the queue's goroutines. A Begin may have
	// taken those endings meanwhile.
	ready   []*lockOutcomes
	pending int
	wake    chan struct{}
	empty   chan struct{}
	// recent is a ring buffer of the latest endings that were sent. Once it is full, oldest is the
	// next index to overwrite.
	recent []leaseclient.Ending
	oldest int
}

// newOutcomeQueue starts the workers.
func newOutcomeQueue(c *Coordinator) *outcomeQueue {
	q := &outcomeQueue{
		c: c, locks: make(map[string]*lockOutcomes), wake: make(chan struct{}, outcomeWorkers), empty: make(chan struct{}),
	}
	for range outcomeWorkers {
		c.spawn(q.work)
	}
	return q
}

// add puts endings of one lock into the queue. w is empty if nobody waits for them.
func (q *outcomeQueue) add(lockKey string, outcomeList []leaseclient.Ending, w outcomeWaiter) {
	items := make([]queuedOutcome, len(outcomeList))
	for i, v := range outcomeList {
		items[i].Ending, items[i].needsSettlement = v, w.needsSettlement
	}
	items[len(items)-1].onStored = w.onStored
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending += len(items)
	l := q.forLock(lockKey)
	l.batch.markEnded(len(items))
	l.enqueue(items)
}

// next takes a lock and up to a batch of its endings.
func (q *outcomeQueue) next() (*lockOutcomes, []queuedOutcome) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.ready) > 0 {
		l := q.ready[0]
		q.ready = q.ready[1:]
		if l.state == outcomesReady {
			l.state, l.needsOwnRequest = outcomesSending, false
			return l, l.queue[:min(len(l.queue), maxOutcomeBatch)]
		}
	}
	return nil, nil
}

// piggyback returns the endings of a lock that a Begin or a release can carry. They stay in the queue
// until returned is called. piggyback returns none while other endings of the lock are in flight, or
// if they are due for a request of their own.
func (q *outcomeQueue) piggyback(key string) []leaseclient.Ending {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.locks[key]
	if l == nil || l.state == outcomesSending || l.needsOwnRequest {
		return nil
	}
	var out []leaseclient.Ending
	for _, v := range l.queue {
		if !v.Forget || len(out) == maxOutcomeBatch {
			break
		}
		out, l.state = append(out, v.Ending), outcomesSending
	}
	return out
}

// knownOutcomes returns, by commit id, the outcomes of those log entries that this process has already
// ended. The store may not have these outcomes yet, or may have lost them.
func (q *outcomeQueue) knownOutcomes(entries []leaseclient.Entry) map[string]leaseclient.Outcome {
	attempts := make(map[string]string)
	for _, v := range entries {
		attempts[v.ID] = v.Attempt
	}
	out := make(map[string]leaseclient.Outcome)
	match := func(v leaseclient.Ending) {
		if v.Attempt != "" && attempts[v.ID] == v.Attempt {
			out[v.ID] = v.Outcome
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, v := range q.recent {
		match(v)
	}
	if l := q.locks[entries[0].LockKey]; l != nil {
		for _, v := range l.queue {
			match(v.Ending)
		}
	}
	return out
}

// rememberSettled remembers the outcomes of a settlement.
func (q *outcomeQueue) rememberSettled(outcomeList []leaseclient.Ending) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, v := range outcomeList {
		q.remember(v)
	}
}

// remember remembers an ending. The caller holds e.mu.
func (q *outcomeQueue) remember(v leaseclient.Ending) {
	v.Receipt = ""
	if len(q.recent) < maxRecentOutcomes {
		q.recent = append(q.recent, v)
		return
	}
	q.recent[q.oldest] = v
	q.oldest = (q.oldest + 1) % maxRecentOutcomes
}

// finishPiggyback completes a call of lend for n endings. ended says whether the store has them.
func (q *outcomeQueue) finishPiggyback(key string, n int, ended bool) {
	switch {
	case n == 0:
	case ended:
		q.dequeue(key, n, nil, true)
	default:
		q.mu.Lock()
		defer q.mu.Unlock()
		q.locks[key].piggybackFailed()
	}
}

// dequeue removes the first n endings of a lock from the queue. Those whose ids are in repeat are
// queued again after a pause. busy says that more endings, or a Begin that can carry them, will
// probably follow.
func (q *outcomeQueue) dequeue(key string, n int, repeat []string, busy bool) {
	q.mu.Lock()
	l := q.locks[key]
	var after []func()
	var again []queuedOutcome
	for _, v := range l.queue[:n] {
		// Remember repeated endings too: they are in no queue during their pause, and settlement
		// must know their outcomes.
		q.remember(v.Ending)
		if slices.Contains(repeat, v.ID) {
			again = append(again, v)
			select {
			case v.needsSettlement <- struct{}{}:
			default:
			}
			continue
		}
		q.pending--
		if v.onStored != nil {
			after = append(after, v.onStored)
		}
	}
	l.queue, l.backoff = slices.Clone(l.queue[n:]), nil
	l.afterCall(busy)
	if q.pending == 0 {
		close(q.empty)
		q.empty = make(chan struct{})
	}
	q.mu.Unlock()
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
	if last.onStored != nil {
		after = append(after, last.onStored)
	}
	last.onStored = call
	q.c.spawn(func() {
		if retry.Sleep(q.c.work, settlePollMax) {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.forLock(key).enqueue(again)
		}
	})
}

// work sends endings until the coordinator ends.
func (q *outcomeQueue) work() {
	for {
		l, batch := q.next()
		if l == nil {
			select {
			case <-q.wake:
				continue
			case <-q.c.work.Done():
				return
			}
		}
		err := q.send(l.key, batch)
		settling, _ := errors.AsType[*leaseclient.SettlingError](err)
		switch {
		case err == nil:
			q.dequeue(l.key, len(batch), nil, len(batch) >= busyOutcomeBatch && len(batch) < maxOutcomeBatch)
		case settling != nil:
			// A settler holds the claim on these commits. Retry until it has ended them or its
			// claim has expired.
			q.dequeue(l.key, len(batch), settling.IDs, false)
		case isPermanent(err):
			// The request is invalid, and retrying it would block the lock's queue for ever. The
			// entries stay in the log, where settlement finds them.
			q.c.reportFailure("end commits", err)
			q.dequeue(l.key, len(batch), nil, false)
		default:
			q.c.reportFailure("end commits", err)
			q.retryLater(l)
		}
	}
}

// retryLater retries a lock's endings after a backoff. Other locks continue meanwhile, so that one
// corrupt lock does not block the rest.
func (q *outcomeQueue) retryLater(l *lockOutcomes) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.backoff == nil {
		l.backoff = &retry.Backoff{First: outcomeRetryFirst, Max: outcomeRetryMax}
	}
	l.wait(outcomesBackingOff, l.backoff.Next())
}

// isPermanent reports whether repeating an ending cannot help.
func isPermanent(err error) bool {
	_, invalid := errors.AsType[*leaseclient.InvalidError](err)
	return invalid
}

func (q *outcomeQueue) send(key string, batch []queuedOutcome) error {
	ctx, cancel := context.WithTimeout(q.c.work, outcomeCallTimeout)
	defer cancel()
	outcomeList := make([]leaseclient.Ending, len(batch))
	for i, v := range batch {
		outcomeList[i] = v.Ending
	}
	return q.c.opts.Log.End(ctx, key, "", outcomeList)
}

// drain waits until the queue is empty.
func (q *outcomeQueue) drain(ctx context.Context) error {
	for {
		q.mu.Lock()
		left, empty := q.pending, q.empty
		q.mu.Unlock()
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
