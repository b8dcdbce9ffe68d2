package fence

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// piggybackDelay is how long commit outcomes wait to be piggybacked on another call to the store
// before they are sent in a request of their own.
const piggybackDelay = 20 * time.Millisecond

// outcomesState is the state of a lock's queued commit outcomes. The package documentation lists
// the transitions.
type outcomesState uint8

const (
	outcomesIdle outcomesState = iota
	outcomesDelayed
	outcomesReady
	outcomesSending
	outcomesBackingOff
)

// lockOutcomes is the per-lock state of the [outcomeQueue]. It is guarded by parent.mu.
type lockOutcomes struct {
	parent *outcomeQueue
	key    string
	state  outcomesState
	// queue holds the commit outcomes that the store hasn't recorded yet, oldest first.
	queue []queuedOutcome
	// needsOwnRequest is set when the outcomes were attached to a Begin or a lease release, and
	// that call failed to store them. They must then be sent in a separate request. Otherwise a
	// series of refused Begin calls could delay them indefinitely.
	needsOwnRequest bool
	// timer flushes the queued outcomes at the time until, when the piggyback delay or the backoff
	// is over.
	timer *time.Timer
	until time.Time
	// backoff spaces out the retries after a request to store these outcomes has failed. It is nil
	// otherwise.
	backoff *retry.Backoff
	// batch is non-nil while a job holds the lock's lease.
	batch *OutcomeBatch
}

// forLock returns the outcome state of a lock, creating it if necessary. q.mu must be held.
func (q *outcomeQueue) forLock(key string) *lockOutcomes {
	if q.locks[key] == nil {
		q.locks[key] = &lockOutcomes{parent: q, key: key}
	}
	return q.locks[key]
}

// isUrgent reports whether a commit's outcome must be sent to the store immediately. Until the
// store has the outcome, the commit stays in the log. If this process crashed during a delay,
// another process could send the write from the log, even though the worker was told that it was
// refused.
func isUrgent(v queuedOutcome) bool { return !v.Forget || v.Outcome != leaseclient.OutcomeConfirmed }

// enqueue appends outcomes to the lock's queue. An urgent outcome cuts a piggyback delay short.
func (l *lockOutcomes) enqueue(items []queuedOutcome) {
	l.queue = append(l.queue, items...)
	switch {
	case l.state == outcomesIdle:
		l.afterCall(false)
	case l.state == outcomesDelayed && slices.ContainsFunc(items, isUrgent):
		l.flush()
	}
}

// afterCall decides whether to send a lock's queued commit outcomes now or after a short delay. The
// lock must have no store call in flight. busy means that more outcomes are likely to follow. A
// busy lock starts the delay even if its queue is empty, so that those outcomes are sent as one
// batch.
func (l *lockOutcomes) afterCall(busy bool) {
	batching := l.batch != nil
	delay := batching && len(l.queue) > 0 || !batching && busy
	if delay && !slices.ContainsFunc(l.queue, isUrgent) {
		l.wait(outcomesDelayed, piggybackDelay)
	} else {
		l.flush()
	}
}

// piggybackFailed schedules a separate request for outcomes that a Begin or a release carried but
// failed to store. If a backoff is in progress, the request waits for it.
func (l *lockOutcomes) piggybackFailed() {
	l.needsOwnRequest = true
	if left := time.Until(l.until); l.backoff != nil && left > 0 {
		l.wait(outcomesBackingOff, left)
	} else {
		l.flush()
	}
}

// flush marks the lock's outcomes as ready and wakes a goroutine to send them. If no outcomes are
// queued, the lock becomes idle instead.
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

// wait puts the lock into state, which is outcomesDelayed or outcomesBackingOff, and schedules a
// flush after d.
func (l *lockOutcomes) wait(state outcomesState, d time.Duration) {
	l.batch.signal()
	l.state, l.until = state, time.Now().Add(d)
	if l.timer == nil {
		l.timer = time.AfterFunc(d, l.endWait)
	} else {
		l.timer.Reset(d)
	}
}

// endWait is the timer callback that flushes the outcomes after a delay or backoff. It rechecks the
// state and the deadline, because the timer may have fired for an earlier wait.
func (l *lockOutcomes) endWait() {
	l.parent.mu.Lock()
	defer l.parent.mu.Unlock()
	waits := l.state == outcomesDelayed || l.state == outcomesBackingOff
	if waits && !time.Now().Before(l.until) {
		l.flush()
	}
}
