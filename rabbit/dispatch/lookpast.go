package dispatch

import (
	"slices"
	"time"
)

// The ordinary look-ahead fetches a few jobs, one at a time, which isn't enough to get past a long
// backlog of one key. A follower is a held job that waits behind another held job with the same
// key. It requests no lease, so it is cheap to hold, and the policy's look_past setting allows many
// more followers than look_ahead allows jobs.

const (
	// lookPastDelay is how long a backlog may keep the worker idle before the sidecar looks past it.
	// A short burst is over by then. The delay starts again once no backlog has kept the worker idle
	// for lookPastResetAfter.
	lookPastDelay      = 200 * time.Millisecond
	lookPastResetAfter = time.Second
	// maxLookPastBatch limits how many messages one look-ahead consumer fetches. It therefore also
	// limits how many jobs with free keys the sidecar can take away from other replicas.
	maxLookPastBatch = 256
	// refillSteps is the number of steps in which a backlog that exceeds look_past is fetched as it
	// drains. Each step takes a consumer, and a quorum queue keeps the order of only a few consumers.
	refillSteps = 16
	// maxPollSearch is how long the sidecar looks past a backlog for one basic.get, which clients
	// time out after as little as 5 s. The next basic.get continues the search.
	maxPollSearch = 2 * time.Second
	// followerBytes is roughly how much memory a held job needs in addition to its message.
	followerBytes = 4 << 10
	// unservedProof is how many messages the worker's consumer must receive, while a look-ahead
	// consumer receives none, to show that the queue has a single active consumer. Other queues serve
	// their consumers in turn.
	unservedProof = 4
)

// lookPast is the state of a source's search for jobs behind a backlog.
type lookPast struct {
	// limit is the policy's limit on the number of followers beyond the prefetch. draining is set
	// from when the limit is reached until there is room for the next of the refillSteps.
	limit    int
	draining bool
	// idleSince and lastIdleAt are when a backlog first and last kept the worker idle.
	idleSince, lastIdleAt time.Time
	// followers is the channel's number of followers as last seen, and grewAt is when that number
	// last rose. base is the number from which it has been rising.
	followers, base int
	grewAt          time.Time
}

// followers returns how many held deliveries wait behind another one with the same key.
func (b *backlog) followers() int {
	n := len(b.queue) - len(b.byKey)
	if keyless := b.byKey[keyQueueID{}]; keyless != nil {
		n -= keyless.size - 1
	}
	return n
}

// chargeFollowers updates the channel's contribution to [Dispatcher.JobBytes]. The first followers
// are free, like the jobs within a prefetch.
func (ch *Channel) chargeFollowers() {
	bytes := max(0, ch.held.followers()-maxLookPastBatch) * followerBytes
	ch.s.followerBytes += bytes - ch.held.followerBytes
	ch.held.followerBytes = bytes
}

// mayCompete reports whether a source's queue is known to serve several consumers at once.
func (ch *Channel) mayCompete(from *source) bool {
	return from.lookAheadEverDelivered || slices.Contains(ch.consumers.competing, from.Name)
}

// isOnlyConsumer reports whether the worker has asked the broker to serve no consumer besides its own.
func (ch *Channel) isOnlyConsumer(from *source) bool {
	return !from.get && (from.request.Exclusive || slices.Contains(ch.consumers.singleActive, from.Name))
}

// isBehindBacklog reports whether the worker has room that only the jobs behind a backlog can fill.
func (ch *Channel) isBehindBacklog(from *source) bool {
	mayStart := from.held.mayStart()
	waitsForOwnJob := mayStart < from.held.notBusy()
	return ch.room(from) > mayStart && from.hasHeld() && (waitsForOwnJob || ch.held.followers() > 0) && !from.cancelled && !from.stream
}

// spareFollowers returns how many more followers look_past allows.
func (ch *Channel) spareFollowers(from *source) int {
	if from.lookPast.limit == 0 {
		return 0
	}
	return from.lookPast.limit + ch.prefetchRoom(from) - ch.held.followers()
}

// lookPastLimit returns the limit that keeps the sidecar from fetching past a source's held jobs, or
// the zero value if there is none.
func (ch *Channel) lookPastLimit(from *source) Limit {
	s, h := ch.s, &ch.held
	switch {
	case s.heldBytes > MaxWaitingBytes:
		return Limit{LimitWaitingBytes, MaxWaitingBytes}
	case s.memoryFull():
		return Limit{Code: LimitMemoryBudget}
	case len(h.notYetDue) > MaxCountdowns:
		return Limit{LimitDelayedJobs, MaxCountdowns}
	case ch.tooManyBlockedByStale():
		return Limit{LimitStaleAttempts, int64(from.brokerPrefetch() + maxKeysBlockedByStale)}
	case h.servedElsewhere > 0:
		// Leave the backlog to the replica that can run it. Here it would only collect requeues.
		return Limit{LimitStaleAttempts, 0}
	case h.oftenRequeued > 0:
		// Unlike the ordinary look-ahead, make no exception for on_conflict: requeue or for jobs behind
		// a stale attempt. Each restart would add to the delivery count of the whole backlog.
		return Limit{LimitDeliveryCount, maxWaitRequeues}
	case ch.isOnlyConsumer(from):
		return Limit{LimitSingleConsumer, int64(from.brokerPrefetch())}
	case len(h.byKey)-ch.prefetchRoom(from) >= from.lookAhead:
		return Limit{LimitLookAhead, int64(from.lookAhead)}
	case ch.spareFollowers(from) <= 0 || from.lookPast.draining:
		return Limit{LimitLookPast, int64(from.lookPast.limit)}
	}
	return Limit{}
}

// lookPastBatch returns how many messages to fetch at once because a backlog keeps the worker idle.
// It returns zero if none does, or if a limit has been reached.
//
// The batch is as large as the part of the backlog that has just been passed, so it doubles while
// only followers arrive. Otherwise it just fills the worker.
func (s *Dispatcher) lookPastBatch(ch *Channel, v *heldSummary, from *source) int {
	p, followers := &from.lookPast, ch.held.followers()
	if p.limit == 0 || !ch.isBehindBacklog(from) {
		p.followers, p.base = followers, followers
		return 0
	}
	now, spare := s.rules.Now(), ch.spareFollowers(from)
	p.observe(now, followers, spare)
	if now.Sub(p.idleSince) < lookPastDelay || !v.mayFetch || ch.lookPastLimit(from) != (Limit{}) {
		return 0
	}
	needed := ch.room(from) - from.held.mayStart()
	fits := 1 + (MaxWaitingBytes-s.heldBytes)/max(1, s.heldBytes/len(ch.held.queue))
	return min(max(needed, followers-p.base), maxLookPastBatch, fits, spare)
}

// overshoots reports whether a new delivery is part of a batch that has got past its backlog, and
// has already brought enough jobs to fill the worker. Idle replicas should get such a job.
func (ch *Channel) overshoots(a *Arrival) bool {
	inBatch := a.viaLookAhead || ch.consumers.lookPastCredit > 0 && ch.consumers.globalPrefetch > 0 && !a.from.get
	return inBatch && ch.held.followers() > 0 && a.from.held.mayStart() >= ch.prefetchRoom(a.from)
}

// observe records that a backlog is keeping the worker idle.
func (p *lookPast) observe(now time.Time, followers, spare int) {
	if now.Sub(p.lastIdleAt) > lookPastResetAfter {
		p.idleSince = now
	}
	if followers > p.followers {
		p.grewAt = now
	}
	if followers < p.base || now.Sub(p.grewAt) >= minLookAheadLifetime {
		p.base = followers
	}
	p.lastIdleAt, p.followers = now, followers
	p.draining = spare <= 0 || p.draining && spare < p.limit/refillSteps
}

// pollSearches reports whether the sidecar looks past a backlog for the oldest pending basic.get, now
// or after lookPastDelay.
func (s *Dispatcher) pollSearches(ch *Channel, from *source, now time.Time) bool {
	if len(from.getDeadlines) == 0 || now.Sub(from.getDeadlines[0].Add(-s.rules.Wait)) >= maxPollSearch {
		return false
	}
	return ch.isBehindBacklog(from) && ch.lookPastLimit(from) == Limit{}
}
