package dispatch

import (
	"math"
	"time"
)

// round is one call of handOut. It visits the ready and the active deliveries, in the order of the held queue.
type round struct {
	ch  *Channel
	now time.Time
	// asking counts the earlier deliveries that are undecided, or that have their leases behind an undecided one.
	asking int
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
	r.noteRoom(math.MaxInt64)
}

// next returns the first delivery to visit that has at least the given rank, or nil.
func (r *round) next(rank int64) *Arrival {
	first := r.ch.held.active.from(rank).first()
	if r.asking == maxAsking {
		return first
	}
	for _, from := range r.ch.held.sources {
		// A delivery without room matters only behind one that asks: it keeps later ones from asking.
		if r.asking == 0 && !r.ch.hasRoom(from) {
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
	if r.asking == maxAsking && a.idle() {
		return
	}
	inTurn := a.state.undecided() || a.state == acquired
	switch {
	case ch.behindEarlier(a):
		// An earlier job of the same target may have been redelivered, or may wait for a rerun.
		ch.withdraw(a)
	case r.asking > 0 && inTurn && ch.mayAskBeside(a, r.asking):
		if a.state != acquired && a.mayAsk(r.now) {
			s.attempt(ch, a, r.now)
		}
		r.asking++
	case r.asking > 0 && a.state.undecided():
		r.asking = maxAsking // no later delivery asks before this one
	case ch.hasRoom(a.from):
		r.noteRoom(a.rank)
		if s.try(ch, a, r.now) {
			ch.held.take(a)
			return
		}
		if a.state.undecided() {
			r.asking++
			if !ch.mayAskBeside(a, r.asking) {
				r.asking = maxAsking
			}
		}
	}
	a.refile()
}

// noteRoom records for which sources the worker has room, among those that have a delivery up to the given rank.
func (r *round) noteRoom(rank int64) {
	for _, from := range r.ch.held.sources {
		if from.held.all.first().rank <= rank && r.ch.hasRoom(from) {
			from.roomAt = r.now
		}
	}
}
