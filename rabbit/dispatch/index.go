package dispatch

import (
	"cmp"
	"errors"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/sorted"
	"github.com/starintel/fencerider/leaseclient"
)

// indexState records which of a [backlog]'s index lists contain a delivery. A job that is merely
// waiting behind another job appears only in the list of deadlines.
type indexState struct {
	// ready is set if the delivery is first in line for its key but isn't requesting its lease yet.
	ready bool
	// active is set if every call to handOut must visit the delivery, whether or not the worker has
	// room.
	active bool
	// hasLeaseState is set if the delivery has a lease, a running lease request, or the result of
	// an earlier request. [Channel.releaseOrCancelAcquire] has something to reset only for such a
	// delivery.
	hasLeaseState bool
	// busy is set if the delivery's key is busy. hasRequeueHint is set if the cause also suggests a
	// requeue: a stale attempt blocks the job, an earlier job is still in the queue, or another
	// replica should run the key.
	busy, hasRequeueHint bool
	// unblocked is set unless the delivery has found its key busy, or must wait until an earlier job
	// with the same key has finished.
	unblocked bool
	// keyBlocked caches [Arrival.keyBlocked]. overRequeueLimit is set if the delivery has been
	// requeued so often that the sidecar must stop fetching beyond the prefetch.
	keyBlocked, overRequeueLimit bool
	// servedElsewhere caches [Arrival.servedElsewhere].
	servedElsewhere bool
	// deadline is the earliest time at which the delivery may be requeued; see
	// [Dispatcher.requeueDeadline].
	deadline time.Time
}

func byDeadline(a, b *Arrival) int {
	return cmp.Or(a.index.deadline.Compare(b.index.deadline), byRank(a, b))
}

// reindex updates the backlog's index lists for a delivery, if the delivery is in a backlog. Call
// it after changing anything that indexStateOf reads.
func (a *Arrival) reindex() {
	if ch := a.heldBy; ch != nil {
		ch.held.updateIndexes(a, ch.indexStateOf(a))
	}
}

// reindexFirst reindexes the first held delivery of a key. If the key's queue is a stream, it also
// reindexes the stream's first held delivery. These deliveries can be blocked by another job with
// that key, while the worker has that job or while it is waiting to be requeued.
func (b *backlog) reindexFirst(l keyQueueID) {
	ofStream := keyQueueID{queue: l.queue}
	for _, order := range []keyQueueID{l, ofStream} {
		if group := b.groups[order]; group != nil {
			group.first().reindex()
		}
	}
}

func (ch *Channel) indexStateOf(a *Arrival) indexState {
	f := indexState{
		hasLeaseState:    !a.state.undecided() || a.acquire == acquireRunning || !a.retryAt.IsZero(),
		busy:             a.state == busy,
		hasRequeueHint:   a.state == busy && isRequeueHint(a.cause),
		keyBlocked:       a.keyBlocked(),
		servedElsewhere:  a.servedElsewhere(),
		overRequeueLimit: a.deliveryCount >= ch.s.limits(a).lookAhead,
		deadline:         ch.s.requeueDeadline(a),
	}
	f.unblocked = !f.busy
	switch {
	case ch.behindEarlier(a):
		f.active, f.unblocked = f.hasLeaseState || !a.idle(), !f.busy && !a.Decision.OnePerKey
	case a.idle():
		f.ready = true
	default:
		// A busy or stalled delivery needs no attention until its running lease request returns.
		overtaken := a.state == busy || a.state == stalled
		f.active = !overtaken || a.acquire == acquireIdle
	}
	return f
}

func isRequeueHint(cause error) bool {
	return errors.Is(cause, jobs.ErrBlockedByStaleAttempt) || errors.Is(cause, jobs.ErrNeedsOtherReplica) || errors.Is(cause, leaseclient.ErrJobMissing)
}

// behindEarlier reports whether a delivery has to wait for an earlier delivery that is still held,
// is at the worker, or is waiting to be requeued.
func (ch *Channel) behindEarlier(a *Arrival) bool {
	return !a.leadsGroup() || ch.behindJobAtWorker(a) || ch.behindPendingRequeue(a)
}

// leadsGroup reports whether the delivery is first in its [Arrival.orderGroup], meaning that no
// other held delivery has to reach the worker before it.
func (a *Arrival) leadsGroup() bool { return a.group == nil || a.group.first() == a }

// idle reports whether the delivery's key may be free but no lease request is running for it.
func (a *Arrival) idle() bool { return a.state.undecided() && a.acquire == acquireIdle }

// change returns how a count changes if one of the counted flags changes from was to is.
func change(was, is bool) int {
	switch {
	case was == is:
		return 0
	case is:
		return 1
	}
	return -1
}

// updateIndexes adds a delivery to the backlog's index lists, or removes it from them, to match its
// new [indexState].
func (b *backlog) updateIndexes(a *Arrival, is indexState) {
	was, q, from := a.index, a.keyBacklog, &a.from.held
	if was == is {
		return
	}
	from.ready.update(a, was.ready, is.ready)
	from.withLeaseState.update(a, was.hasLeaseState, is.hasLeaseState)
	b.active.update(a, was.active, is.active)
	b.withRequeueHint.update(a, was.hasRequeueHint, is.hasRequeueHint)
	from.unblocked += change(was.unblocked, is.unblocked)

	b.count(q, -1)
	if a.keyQueue != (keyQueueID{}) {
		q.busy.update(a, was.busy, is.busy)
	} else {
		from.waiting += change(was.busy, is.busy) // a delivery without a key blocks no others
	}
	q.keyBlocked.update(a, was.keyBlocked, is.keyBlocked)
	q.overRequeueLimit.update(a, was.overRequeueLimit, is.overRequeueLimit)
	q.servedElsewhere += change(was.servedElsewhere, is.servedElsewhere)
	b.servedElsewhere += change(was.servedElsewhere, is.servedElsewhere)
	b.count(q, 1)

	moves := !was.deadline.Equal(is.deadline)
	if moves && !was.deadline.IsZero() {
		b.deadlines = sorted.Delete(b.deadlines, a, byDeadline)
	}
	a.index = is
	if moves && !is.deadline.IsZero() {
		b.deadlines = sorted.Insert(b.deadlines, a, byDeadline)
	}
}
