package fence

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// piggybackDelay is how long endings wait for another call that can carry them.
const piggybackDelay = 20 * time.Millisecond

// outcomesState is the state of a lock's endings. The package documentation lists the transitions.
type outcomesState uint8

const (
	outcomesIdle outcomesState = iota
	outcomesDelayed
	outcomesReady
	outcomesSending
	outcomesBackingOff
)

// lockOutcomes is the record of one lock in the ending queue, whose mutex guards it.
type lockOutcomes struct {
	parent *outcomeQueue
	key    string
	state  outcomesState
	// queue has the endings that the store lacks, in their order.
	queue []queuedOutcome
	// needsOwnRequest is set after a call that carried the endings has failed to end them. They then get a request of
	// their own, or a series of refused Begins could keep them from the store.
	needsOwnRequest bool
	// timer ends a rest or a pause at until.
	timer *time.Timer
	until time.Time
	// backoff is the backoff after a failed request for these endings, and nil otherwise.
	backoff *retry.Backoff
	// batch is set while a job has the lock.
	batch *OutcomeBatch
}

// forLock returns the record of a lock, and creates it if necessary. The caller holds e.mu.
func (q *outcomeQueue) forLock(key string) *lockOutcomes {
	if q.locks[key] == nil {
		q.locks[key] = &lockOutcomes{parent: q, key: key}
	}
	return q.locks[key]
}

// isUrgent reports whether an ending must be sent at once. If it were held back and the process crashed, a
// settler could send an effect that the worker was told was refused.
func isUrgent(v queuedOutcome) bool { return !v.Forget || v.Outcome != leaseclient.OutcomeConfirmed }

// enqueue puts endings at the end of the queue.
func (l *lockOutcomes) enqueue(items []queuedOutcome) {
	l.queue = append(l.queue, items...)
	switch {
	case l.state == outcomesIdle:
		l.afterCall(false)
	case l.state == outcomesDelayed && slices.ContainsFunc(items, isUrgent):
		l.flush()
	}
}

// afterCall chooses the next state of a lock that has no call in flight. A busy lock rests even without
// endings.
func (l *lockOutcomes) afterCall(busy bool) {
	batching := l.batch != nil
	delay := batching && len(l.queue) > 0 || !batching && busy
	if delay && !slices.ContainsFunc(l.queue, isUrgent) {
		l.wait(outcomesDelayed, piggybackDelay)
	} else {
		l.flush()
	}
}

// piggybackFailed notes that a call has failed to end the endings that it carried. A running backoff
// continues.
func (l *lockOutcomes) piggybackFailed() {
	l.needsOwnRequest = true
	if left := time.Until(l.until); l.backoff != nil && left > 0 {
		l.wait(outcomesBackingOff, left)
	} else {
		l.flush()
	}
}

// flush hands the endings to the queue's goroutines. A lock without endings becomes idle.
func (l *lockOutcomes) flush() {
	e := l.parent
	l.batch.signal()
	if len(l.queue) == 0 {
		l.state = outcomesIdle
		if l.batch == nil {
			delete(e.locks, l.key)
		}
		return
	}
	l.state, e.ready = outcomesReady, append(e.ready, l)
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// wait enters the state resting or paused for the duration d.
func (l *lockOutcomes) wait(state outcomesState, d time.Duration) {
	l.batch.signal()
	l.state, l.until = state, time.Now().Add(d)
	if l.timer == nil {
		l.timer = time.AfterFunc(d, l.endWait)
	} else {
		l.timer.Reset(d)
	}
}

// endWait is the timer's function. The timer may belong to an earlier wait.
func (l *lockOutcomes) endWait() {
	l.parent.mu.Lock()
	defer l.parent.mu.Unlock()
	waits := l.state == outcomesDelayed || l.state == outcomesBackingOff
	if waits && !time.Now().Before(l.until) {
		l.flush()
	}
}
