package dispatch

import (
	"math"
	"time"
)

// round is the state of one call to handOut. It visits the deliveries that are indexed as ready or
// active (see [indexState]), in the order of the held queue.
type round struct {
	ch  *Channel
	now time.Time
	// acquiring counts two kinds of deliveries that the round has visited so far: those that are
	// waiting for the result of a lease request, and those that have a lease but are queued behind
	// the first kind.
	acquiring int
}

// handOut tries to pass the first held delivery of each key to the worker, oldest first, and
// removes the delivered ones from the backlog. It requests as many leases concurrently as the
// worker has room for, but lets a delivery overtake an earlier one only if the earlier key is known
// to be busy.
func (s *Dispatcher) handOut(ch *Channel, now time.Time) {
	r := round{ch: ch, now: now}
	for a := r.next(math.MinInt64); a != nil; {
		rank := a.rank
		r.visit(a)
		a = r.next(rank + 1)
	}
	r.recordRoom(math.MaxInt64)
}

// next returns the first delivery at or after the given rank that the round needs to visit, or nil
// if there is none.
func (r *round) next(rank int64) *Arrival {
	first := r.ch.held.active.from(rank).first()
	if r.acquiring == maxAcquiring {
		return first
	}
	for _, from := range r.ch.held.sources {
		// Skip a source if the worker can't take any more of its jobs. The exception is when an
		// earlier delivery is requesting its lease. The source's deliveries must then be visited,
		// because they stop later deliveries from requesting leases.
		if r.acquiring == 0 && !r.ch.hasRoom(from) {
			continue
		}
		if a := from.held.ready.from(rank).first(); a != nil && (first == nil || a.rank < first.rank) {
			first = a
		}
	}
	return first
}

// visit moves a delivery one step forward: depending on its state, it requests the lease, releases
// the lease, or hands the delivery to the worker.
func (r *round) visit(a *Arrival) {
	ch, s := r.ch, r.ch.s
	if r.acquiring == maxAcquiring && a.idle() {
		return
	}
	eligible := a.state.undecided() || a.state == acquired
	switch {
	case ch.behindEarlier(a):
		// Give way to an earlier job with the same key, which may have been redelivered or may be
		// waiting for a retry.
		ch.releaseOrCancelAcquire(a)
	case r.acquiring > 0 && eligible && ch.mayAcquireConcurrently(a, r.acquiring):
		if a.state != acquired && a.mayAcquire(r.now) {
			s.startAcquire(ch, a, r.now)
		}
		r.acquiring++
	case r.acquiring > 0 && a.state.undecided():
		r.acquiring = maxAcquiring // stop later deliveries from requesting leases before this one
	case ch.hasRoom(a.from):
		r.recordRoom(a.rank)
		if s.tryHandOut(ch, a, r.now) {
			ch.held.take(a)
			a.from.progressAt = r.now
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

// recordRoom sets lastRoomAt to the current time for each source from which the worker can take
// another job. It skips sources that have no held delivery at or before the given rank.
func (r *round) recordRoom(rank int64) {
	for _, from := range r.ch.held.sources {
		if from.held.all.first().rank <= rank && r.ch.hasRoom(from) {
			from.lastRoomAt = r.now
		}
	}
}
