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

// Limits of the outcome queue. The queue needs no size limit of its own: every queued outcome
// belongs to a commit log entry, and the size of the log is limited.
const (
	outcomeWorkers  = 4
	maxOutcomeBatch = 256
	// busyOutcomeBatch is the batch size from which a lock counts as busy. After sending that many
	// outcomes in one call, the lock waits briefly to collect the next batch, because most of a
	// call's cost is independent of its size.
	busyOutcomeBatch   = 16
	outcomeRetryFirst  = 50 * time.Millisecond
	outcomeRetryMax    = 2 * time.Second
	outcomeCallTimeout = 5 * time.Second
	// maxRecentOutcomes is how many recent commit outcomes are kept in memory. A lease store that
	// is killed can lose its last moments of writes. This limit is higher than the number of
	// outcomes that a busy sidecar produces in that time.
	maxRecentOutcomes = 32_768
)

// queuedOutcome is a commit outcome that is waiting to be sent to the store. onStored, if set, is
// called once the store has recorded it.
type queuedOutcome struct {
	leaseclient.Ending
	onStored        func()
	needsSettlement chan<- struct{}
}

// outcomeWaiter notifies a caller about the progress of queued commit outcomes. It is used when a
// Begin is withdrawn or a commit is refused.
type outcomeWaiter struct {
	// onStored is called once the store has recorded all of the outcomes.
	onStored func()
	// needsSettlement is signaled whenever the store declines one of the outcomes because the
	// commit needs settlement (being claimed and finished from the commit log). The channel buffers
	// one signal.
	needsSettlement chan struct{}
}

// outcomeQueue sends commit outcomes to the store in the background, and retries each outcome until
// it is recorded. The outcomes of one lock are sent in order. They may be piggybacked on a Begin
// request of the same lock, which saves the store a write.
type outcomeQueue struct {
	c *Coordinator

	mu sync.Mutex
	// locks holds the state of each lock that isn't idle or that has an [OutcomeBatch].
	locks map[string]*lockOutcomes
	// ready lists the locks whose outcomes are waiting for a sender goroutine. An entry can be out
	// of date, because a Begin may have piggybacked the lock's outcomes in the meantime.
	ready   []*lockOutcomes
	pending int
	wake    chan struct{}
	empty   chan struct{}
	// recent is a ring buffer of the most recently sent outcomes. Once the buffer is full, oldest
	// is the index to overwrite next.
	recent []leaseclient.Ending
	oldest int
}

// newOutcomeQueue creates the queue and starts its sender goroutines.
func newOutcomeQueue(c *Coordinator) *outcomeQueue {
	q := &outcomeQueue{
		c: c, locks: make(map[string]*lockOutcomes), wake: make(chan struct{}, outcomeWorkers), empty: make(chan struct{}),
	}
	for range outcomeWorkers {
		c.spawn(q.work)
	}
	return q
}

// add queues commit outcomes for one lock. w is the zero value if the caller needs no notification.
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

// next returns the next lock that is ready, with up to maxOutcomeBatch of its outcomes, and marks
// the lock as sending. It returns nil if no lock is ready.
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

// piggyback returns the queued outcomes of a lock that can be attached to a Begin or a release. The
// outcomes remain in the queue until the caller calls finishPiggyback. piggyback returns nil if
// other outcomes of the lock are in flight, or if the outcomes need a request of their own.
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

// knownOutcomes returns, by commit ID, the outcomes of the given log entries that this process has
// already ended. Such entries are still in the log if the store hasn't received their outcomes yet,
// or has lost them.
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

// rememberSettled adds the outcomes of a settlement to the buffer of recent outcomes, in case the
// store loses them.
func (q *outcomeQueue) rememberSettled(outcomeList []leaseclient.Ending) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, v := range outcomeList {
		q.remember(v)
	}
}

// remember adds an outcome to the ring buffer of recent outcomes. q.mu must be held.
func (q *outcomeQueue) remember(v leaseclient.Ending) {
	v.Receipt = ""
	if len(q.recent) < maxRecentOutcomes {
		q.recent = append(q.recent, v)
		return
	}
	q.recent[q.oldest] = v
	q.oldest = (q.oldest + 1) % maxRecentOutcomes
}

// finishPiggyback handles the result of a call that carried n outcomes from
// [outcomeQueue.piggyback]. ended says whether the store recorded them.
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

// dequeue removes a lock's first n outcomes from the queue. Outcomes whose commit IDs are in repeat
// are queued again after a delay. busy says that more outcomes, or a Begin that can carry them, are
// likely to follow.
func (q *outcomeQueue) dequeue(key string, n int, repeat []string, busy bool) {
	q.mu.Lock()
	l := q.locks[key]
	var after []func()
	var again []queuedOutcome
	for _, v := range l.queue[:n] {
		// Remember even the outcomes that will be retried. They are in no queue while they wait for
		// the retry, and settlement must still be able to find them.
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
	// Defer this batch's callbacks until the outcomes that are being retried have been stored too.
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

// work sends queued outcomes to the store until the coordinator shuts down.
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
			// A settler (a process that finishes leftover commits) has claimed these commits, and
			// may be sending them. Retry until it has ended them or its claim has expired.
			q.dequeue(l.key, len(batch), settling.IDs, false)
		case isPermanent(err):
			// Drop the outcomes, because retrying an invalid request would block the lock's queue
			// forever. The commits remain in the log, where settlement will find them.
			q.c.reportFailure("record commit outcomes", err)
			q.dequeue(l.key, len(batch), nil, false)
		default:
			q.c.reportFailure("record commit outcomes", err)
			q.retryLater(l)
		}
	}
}

// retryLater schedules a retry of a lock's outcomes with exponential backoff. The sender goroutines
// serve other locks in the meantime, so that one corrupt lock doesn't block the rest.
func (q *outcomeQueue) retryLater(l *lockOutcomes) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.backoff == nil {
		l.backoff = &retry.Backoff{First: outcomeRetryFirst, Max: outcomeRetryMax}
	}
	l.wait(outcomesBackingOff, l.backoff.Next())
}

// isPermanent reports whether err means that the request was invalid, so that retrying it can't
// help.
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
