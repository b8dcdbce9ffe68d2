package dispatch

import (
	"math"
	"time"
)

// round is one call of handOut. It visits the ready and the active deliveries, in the order of the held queue.
type round struct {
	ch  *Channel
	now time.Time
	// acquiring counts the earlier deliveries that are undecided, or that have their leases behind an undecided one.
	acquiring int
}

// handOut tries the first held delivery of each target, the oldest first, and removes those that the worker gets. It asks
// for as many leases at once as the worker has room for, but a target is overtaken only if it is known to be busy.
func (s *Dispatcher) handOut(ch *Channel, now time.Time) {
	r := round{ch: ch, now: now}
	for a := r.next(math.MinInt64); a != nil; {
		rank := a.rank
		r.visit(a)
		a = r.next(rank + 1)
	}
	r.recordRoom(math.MaxInt64)
}

// next returns the first delivery to visit that has at least the given rank, or nil.
func (r *round) next(rank int64) *Arrival {
	first := r.ch.held.active.from(rank).first()
	if r.acquiring == maxAcquiring {
		return first
	}
	for _, from := range r.ch.held.sources {
		// A delivery without room matters only behind one that asks: it keeps later ones from asking.
		if r.acquiring == 0 && !r.ch.hasRoom(from) {
			continue
		}
		if a := from.held.ready.from(rank).first(); a != nil && (first == nil || a.rank < first.rank) {
			first = a
		}
	}
	return first
}

// visit takes the next step for a delivery.
func (r *round) visit(a *Arrival) {
	ch, s := r.ch, r.ch.s
	if r.acquiring == maxAcquiring && a.idle() {
		return
	}
	eligible := a.state.undecided() || a.state == acquired
	switch {
	case ch.behindEarlier(a):
		// An earlier job of the same target may have been redelivered, or may wait for a rerun.
		ch.releaseOrCancelAcquire(a)
	case r.acquiring > 0 && eligible && ch.mayAcquireConcurrently(a, r.acquiring):
		if a.state != acquired && a.mayAcquire(r.now) {
			s.startAcquire(ch, a, r.now)
		}
		r.acquiring++
	case r.acquiring > 0 && a.state.undecided():
		r.acquiring = maxAcquiring // no later delivery asks before this one
	case ch.hasRoom(a.from):
		r.recordRoom(a.rank)
		if s.tryHandOut(ch, a, r.now) {
			ch.held.take(a)
			return
		}
		if a.state.undecided() {
			r.acquiring++
			if !ch.mayAcquireConcurrently(a, r.acquiring) {
				r.acquiring = maxAcquiring
			}
		}
	}
	a.reindex()
}

// recordRoom records for which sources the worker has room, among those that have a delivery up to the given rank.
func (r *round) recordRoom(rank int64) {
	for _, from := range r.ch.held.sources {
		if from.held.all.first().rank <= rank && r.ch.hasRoom(from) {
			from.lastRoomAt = r.now
		}
	}
}
