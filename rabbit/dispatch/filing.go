package dispatch

import (
	"cmp"
	"errors"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/sorted"
	"github.com/starintel/fencerider/leaseclient"
)

// filing says which lists of a [backlog] have a delivery. A job that only waits behind another one has just its deadline.
type filing struct {
	// ready is set if the delivery is the next one of its target, and waits for its turn to ask for the lease.
	ready bool
	// active is set if each round of handOut must look at the delivery, whether the worker has room or not.
	active bool
	// engaged is set if [Channel.withdraw] has anything to undo.
	engaged bool
	// busy is set in that state. advised is set if the cause also names a lost job, a missing job or another replica.
	busy, advised bool
	// stopped is [Arrival.targetStopped]. worn is set if the delivery has too many returns for a look-ahead.
	stopped, worn bool
	// deadline is [Dispatcher.requeueDeadline].
	deadline time.Time
}

func byDeadline(a, b *Arrival) int {
	return cmp.Or(a.filed.deadline.Compare(b.filed.deadline), byRank(a, b))
}

// refile updates the lists of a delivery's backlog, if it is in one. Call it after each change of what filingOf reads.
func (a *Arrival) refile() {
	if ch := a.heldBy; ch != nil {
		ch.held.file(a, ch.filingOf(a))
	}
}

// refileFirst refiles the deliveries that a job of a line can block while it is in hand or parked.
func (b *backlog) refileFirst(l line) {
	ofStream := line{queue: l.queue}
	for _, order := range []line{l, ofStream} {
		if group := b.groups[order]; group != nil {
			group.first().refile()
		}
	}
}

func (ch *Channel) filingOf(a *Arrival) filing {
	f := filing{
		engaged:  !a.state.undecided() || a.wait == running || !a.retryAt.IsZero(),
		busy:     a.state == busy,
		advised:  a.state == busy && advises(a.cause),
		stopped:  a.targetStopped(),
		worn:     a.deliveryCount >= ch.s.limits(a).lookAhead,
		deadline: ch.s.requeueDeadline(a),
	}
	switch {
	case ch.behindEarlier(a):
		f.active = f.engaged || !a.idle()
	case a.idle():
		f.ready = true
	default:
		// Nothing is to be done for an overtaken delivery until its wait ends.
		overtaken := a.state == busy || a.state == stalled
		f.active = !overtaken || a.wait == noCall
	}
	return f
}

func advises(cause error) bool {
	return errors.Is(cause, jobs.ErrElsewhere) || errors.Is(cause, jobs.ErrHandOver) || errors.Is(cause, leaseclient.ErrJobMissing)
}

// behindEarlier reports whether a delivery must give way to an earlier one that is held, in hand or parked.
func (ch *Channel) behindEarlier(a *Arrival) bool {
	return !a.leadsGroup() || ch.behindOwn(a) || ch.behindParked(a)
}

// leadsGroup reports whether no held delivery must reach the worker before this one.
func (a *Arrival) leadsGroup() bool { return a.group == nil || a.group.first() == a }

// idle reports whether a delivery's target may be free, and nobody awaits its lease.
func (a *Arrival) idle() bool { return a.state.undecided() && a.wait == noCall }

// file moves a delivery to the lists that a filing names.
func (b *backlog) file(a *Arrival, is filing) {
	was, q, from := a.filed, a.lineQueue, &a.from.held
	if was == is {
		return
	}
	from.ready.update(a, was.ready, is.ready)
	from.engaged.update(a, was.engaged, is.engaged)
	b.active.update(a, was.active, is.active)
	b.advised.update(a, was.advised, is.advised)

	b.count(q, -1)
	switch {
	case a.line != line{}:
		q.busy.update(a, was.busy, is.busy)
	case is.busy && !was.busy:
		from.waiting++ // no delivery waits behind one without a target
	case was.busy && !is.busy:
		from.waiting--
	}
	q.stopped.update(a, was.stopped, is.stopped)
	q.worn.update(a, was.worn, is.worn)
	b.count(q, 1)

	moves := !was.deadline.Equal(is.deadline)
	if moves && !was.deadline.IsZero() {
		b.deadlines = sorted.Delete(b.deadlines, a, byDeadline)
	}
	a.filed = is
	if moves && !is.deadline.IsZero() {
		b.deadlines = sorted.Insert(b.deadlines, a, byDeadline)
	}
}
