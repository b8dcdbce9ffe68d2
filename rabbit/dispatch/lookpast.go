package dispatch

import "slices"

// unservedProof is how many messages the worker's consumer must receive, while a look-ahead consumer
// receives none, to show that the queue has a single active consumer. Other queues take turns.
const unservedProof = 4

// isOnlyConsumer reports whether the broker is known to serve no consumer besides the worker's.
func (ch *Channel) isOnlyConsumer(from *source) bool {
	c := &ch.consumers
	unserved := from.lookAheadTag != "" && !from.lookAheadEverDelivered && from.received-from.receivedBeforeLookAhead >= unservedProof
	return !from.get && (from.request.Exclusive || slices.Contains(c.singleActive, from.Name) || unserved && !slices.Contains(c.competing, from.Name))
}

// lookPastLimit returns the limit that keeps the sidecar from fetching past a source's held jobs.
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
	case h.keysOverRequeueLimit > 0:
		return Limit{LimitDeliveryCount, maxWaitRequeues}
	}
	return Limit{LimitLookAhead, int64(from.lookAhead)}
}
