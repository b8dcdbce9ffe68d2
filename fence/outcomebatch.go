package fence

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// lastOutcomesTimeout bounds how long a release waits locally for the job's last commits to end. After that the
// store decides.
const lastOutcomesTimeout = 500 * time.Millisecond

// OutcomeBatch holds back the endings of a job's lease for a moment, so that the job's next Begin or its
// release can carry them. It only saves calls: the store decides whether commits are open. A nil
// Gathering holds nothing back. The ending queue's mutex guards the fields.
type OutcomeBatch struct {
	queue   *outcomeQueue
	lockKey string
	// open counts the commits that were accepted and have no ending yet.
	open    int
	changed chan struct{}
}

// BatchOutcomes begins a gathering for a lock. The caller ends it with [OutcomeBatch.Stop].
func (c *Coordinator) BatchOutcomes(lockKey string) *OutcomeBatch {
	e := c.outcomes
	g := &OutcomeBatch{queue: e, lockKey: lockKey, changed: make(chan struct{}, 1)}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.forLock(lockKey).batch = g
	return g
}

// addOpen counts commits of a lock that will have endings.
func (q *outcomeQueue) addOpen(lockKey string, n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l := q.locks[lockKey]; l != nil && l.batch != nil {
		l.batch.open += n
	}
}

// markEnded subtracts n commits whose endings were queued. The caller holds the ending queue's mutex.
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

// isComplete reports whether every commit has ended, and its ending is either in the store or available
// to the release.
func (b *OutcomeBatch) isComplete() bool {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	l := b.queue.locks[b.lockKey]
	return b.open == 0 && (l == nil || l.state <= outcomesDelayed)
}

// Idle reports whether this process has no commit of the lock that is open, being settled, or about to begin.
func (b *OutcomeBatch) Idle() bool {
	if b == nil || b.queue.c.inUse(b.lockKey) {
		return false
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	return b.open == 0
}

// FlushWith waits until the open commits have ended, and passes their endings to release. release reports
// whether the store has taken them.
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

// Stop ends the gathering.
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
