package dispatch

import (
	"cmp"
	"errors"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/sorted"
	"github.com/starintel/fencerider/leaseclient"
)

// indexState says which lists of a [backlog] have a delivery. A job that only waits behind another one has just its deadline.
type indexState struct {
	// ready is set if the delivery is the next one of its target, and waits for its turn to ask for the lease.
	ready bool
	// active is set if each round of handOut must look at the delivery, whether the worker has room or not.
	active bool
	// hasLeaseState is set if [Channel.releaseOrCancelAcquire] has anything to undo.
	hasLeaseState bool
	// busy is set in that state. advised is set if the cause also names a lost job, a missing job or another replica.
	busy, hasRequeueHint bool
	// keyBlocked is [Arrival.keyBlocked]. worn is set if the delivery has too many returns for a look-ahead.
	keyBlocked, overRequeueLimit bool
	// deadline is [Dispatcher.requeueDeadline].
	deadline time.Time
}

func byDeadline(a, b *Arrival) int {
	return cmp.Or(a.index.deadline.Compare(b.index.deadline), byRank(a, b))
}

// reindex updates the lists of a delivery's backlog, if it is in one. Call it after each change of what indexStateOf reads.
func (a *Arrival) reindex() {
	if ch := a.heldBy; ch != nil {
		ch.held.updateIndexes(a, ch.indexStateOf(a))
	}
}

// reindexFirst refiles the deliveries that a job of a line can block while it is in hand or parked.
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
		overRequeueLimit: a.deliveryCount >= ch.s.limits(a).lookAhead,
		deadline:         ch.s.requeueDeadline(a),
	}
	switch {
	case ch.behindEarlier(a):
		f.active = f.hasLeaseState || !a.idle()
	case a.idle():
		f.ready = true
	default:
		// Nothing is to be done for an overtaken delivery until its wait ends.
		overtaken := a.state == busy || a.state == stalled
		f.active = !overtaken || a.acquire == acquireIdle
	}
	return f
}

func isRequeueHint(cause error) bool {
	return errors.Is(cause, jobs.ErrBlockedByStaleAttempt) || errors.Is(cause, jobs.ErrNeedsOtherReplica) || errors.Is(cause, leaseclient.ErrJobMissing)
}

// behindEarlier reports whether a delivery must give way to an earlier one that is held, in hand or parked.
func (ch *Channel) behindEarlier(a *Arrival) bool {
	return !a.leadsGroup() || ch.behindJobAtWorker(a) || ch.behindPendingRequeue(a)
}

// leadsGroup reports whether no held delivery must reach the worker before this one.
func (a *Arrival) leadsGroup() bool { return a.group == nil || a.group.first() == a }

// idle reports whether a delivery's target may be free, and nobody awaits its lease.
func (a *Arrival) idle() bool { return a.state.undecided() && a.acquire == acquireIdle }

// updateIndexes moves a delivery to the lists that a filing names.
func (b *backlog) updateIndexes(a *Arrival, is indexState) {
	was, q, from := a.index, a.keyBacklog, &a.from.held
	if was == is {
		return
	}
	from.ready.update(a, was.ready, is.ready)
	from.withLeaseState.update(a, was.hasLeaseState, is.hasLeaseState)
	b.active.update(a, was.active, is.active)
	b.withRequeueHint.update(a, was.hasRequeueHint, is.hasRequeueHint)

	b.count(q, -1)
	switch {
	case a.keyQueue != keyQueueID{}:
		q.busy.update(a, was.busy, is.busy)
	case is.busy && !was.busy:
		from.waiting++ // no delivery waits behind one without a target
	case was.busy && !is.busy:
		from.waiting--
	}
	q.keyBlocked.update(a, was.keyBlocked, is.keyBlocked)
	q.overRequeueLimit.update(a, was.overRequeueLimit, is.overRequeueLimit)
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
