package fence

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// lastOutcomesTimeout limits how long the release of a job's lease waits for the job's last commits
// to end. After the timeout the release is sent anyway, and the store checks for open commits.
const lastOutcomesTimeout = 500 * time.Millisecond

// OutcomeBatch briefly delays the commit outcomes of a job's lease, so that they can be piggybacked
// on the job's next Begin or on the release of the lease. It is only an optimization that saves
// calls: the store still decides whether commits are open.
//
// A nil OutcomeBatch delays nothing. The mutable fields are guarded by queue.mu.
type OutcomeBatch struct {
	queue   *outcomeQueue
	lockKey string
	// open counts the accepted commits that have no outcome yet.
	open    int
	changed chan struct{}
}

// BatchOutcomes starts batching the commit outcomes of a lock. The caller must call
// [OutcomeBatch.Stop] when it is done.
func (c *Coordinator) BatchOutcomes(lockKey string) *OutcomeBatch {
	e := c.outcomes
	g := &OutcomeBatch{queue: e, lockKey: lockKey, changed: make(chan struct{}, 1)}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.forLock(lockKey).batch = g
	return g
}

// addOpen adds n newly accepted commits to the open count of the lock's [OutcomeBatch], if the lock
// has a batch.
func (q *outcomeQueue) addOpen(lockKey string, n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l := q.locks[lockKey]; l != nil && l.batch != nil {
		l.batch.open += n
	}
}

// markEnded subtracts n commits, whose outcomes have just been queued, from the batch's open count.
// b.queue.mu must be held.
func (b *OutcomeBatch) markEnded(n int) {
	if b != nil {
		b.open = max(0, b.open-n)
		b.signal()
	}
}

// signal wakes [OutcomeBatch.FlushWith].
func (b *OutcomeBatch) signal() {
	if b == nil {
		return
	}
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// isComplete reports whether every commit of the batch has an outcome that is either already stored
// or ready to be piggybacked on the lease's release.
func (b *OutcomeBatch) isComplete() bool {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	l := b.queue.locks[b.lockKey]
	return b.open == 0 && (l == nil || l.state <= outcomesDelayed)
}

// Idle reports whether this process has no work in progress for the lock: no open commit, no
// settlement and no waiting Begin.
func (b *OutcomeBatch) Idle() bool {
	if b == nil || b.queue.c.inUse(b.lockKey) {
		return false
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	return b.open == 0
}

// FlushWith waits up to lastOutcomesTimeout for the open commits to end, and then calls release
// with the outcomes to piggyback on the lease's release. release must report whether the store
// recorded the outcomes.
func (b *OutcomeBatch) FlushWith(ctx context.Context, release func([]leaseclient.Ending) bool) {
	if b == nil {
		release(nil)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastOutcomesTimeout)
	defer cancel()
	for !b.isComplete() && ctx.Err() == nil {
		select {
		case <-b.changed:
		case <-ctx.Done():
		}
	}
	outcomes := b.queue.piggyback(b.lockKey)
	b.queue.finishPiggyback(b.lockKey, len(outcomes), release(outcomes))
}

// Stop ends batching for the lock, and flushes any outcomes that are still delayed.
func (b *OutcomeBatch) Stop() {
	if b == nil {
		return
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	l := b.queue.locks[b.lockKey]
	if l == nil || l.batch != b {
		return
	}
	l.batch = nil
	if l.state <= outcomesDelayed {
		l.flush()
	}
}
