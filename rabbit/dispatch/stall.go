package dispatch

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// LimitCode names a limit on fetching jobs beyond the worker's prefetch.
type LimitCode string

// These are the limits that can stall a queue. Each comment gives the meaning of [Limit.Value].
const (
	// LimitLookPast and LimitLookAhead are the policy fields of those names, in jobs.
	LimitLookPast  LimitCode = "look_past"
	LimitLookAhead LimitCode = "look_ahead"
	// LimitWaitingBytes is [MaxWaitingBytes].
	LimitWaitingBytes LimitCode = "waiting_bytes"
	// LimitMemoryBudget means that jobs have used up their share of the memory budget. The value
	// is the whole budget in bytes, which package rabbit fills in.
	LimitMemoryBudget LimitCode = "memory_budget"
	// LimitDeliveryCount is the delivery count that a held job has reached.
	LimitDeliveryCount LimitCode = "delivery_count"
	// LimitSingleConsumer means that the broker serves no second consumer, because the worker's
	// consumer is exclusive or the single active one. The value is the worker's prefetch.
	LimitSingleConsumer LimitCode = "single_active_consumer"
	// LimitStaleAttempts is how many keys stale attempts may block; see maxKeysBlockedByStale. It is
	// zero if another replica is running the jobs of such a key.
	LimitStaleAttempts LimitCode = "stale_attempts"
	// LimitDelayedJobs is [MaxCountdowns].
	LimitDelayedJobs LimitCode = "delayed_jobs"
)

// Limit is a limit that has been reached. The zero value means that none has.
type Limit struct {
	Code  LimitCode
	Value int64
}

// Stall describes a consumer or poller whose worker has room for a job, while none of its held jobs
// can start and a limit keeps the sidecar from fetching more. The queue may or may not have more.
type Stall struct {
	Queue string
	// Key is the key with the most held jobs. It is zero if those jobs have no key.
	Key leaseclient.Identity
	// Waiting counts the held jobs of all keys.
	Waiting int
	Limit   Limit
	// Since is when a job last started, or when the worker began to wait if that is later. It
	// advances with each job of a backlog that is draining.
	Since time.Time
}

// Stalls returns the connection's stalls. The caller must call it periodically, because it also
// observes since when the worker has been waiting.
func (s *Dispatcher) Stalls() (all []Stall) {
	now := s.rules.Now()
	for ch := range s.channels {
		for _, from := range slices.Concat(ch.consumers.leased, ch.consumers.getters) {
			if !from.hasHeld() || !ch.wantsJob(from, now) || from.progressAt.IsZero() {
				from.progressAt = now
			} else if limit := ch.stallingLimit(from); limit.Code != "" {
				all = append(all, Stall{from.Name, ch.held.busiestKey(from), len(from.held.all), limit, from.progressAt})
			}
		}
	}
	return all
}

// PossibleStalls returns the consumers that may be stalled although [Dispatcher.Stalls] can't tell.
// Their prefetch is full of jobs that can't start, and no look-ahead consumer has received anything.
// Their queue is then either empty, or has a single active consumer. Limit is always zero.
func (s *Dispatcher) PossibleStalls() (all []Stall) {
	for ch := range s.channels {
		for _, from := range ch.consumers.leased {
			isFull := from.hasHeld() && from.saturated() && from.held.mayStart() == 0
			if isFull && !ch.mayCompete(from) && ch.wantsJob(from, s.rules.Now()) {
				all = append(all, Stall{Queue: from.Name, Key: ch.held.busiestKey(from), Waiting: len(from.held.all), Since: from.progressAt})
			}
		}
	}
	return all
}

// wantsJob reports whether the worker has room for a job of a consumer, or keeps polling for one.
func (ch *Channel) wantsJob(from *source, now time.Time) bool {
	if from.get {
		return now.Sub(from.lastRoomAt) < ch.s.rules.Wait
	}
	return ch.hasRoom(from) && !from.cancelled && !from.stream
}

// stallingLimit returns the limit that keeps an idle worker from receiving a source's jobs, if any.
func (ch *Channel) stallingLimit(from *source) Limit {
	v, global := ch.s.summarizeHeld(ch), int(ch.consumers.globalPrefetch)
	prefetchFull := from.saturated() || global > 0 && ch.held.consumedAtWorker+v.consumed >= global
	isOnly := ch.isOnlyConsumer(from) || from.lookAheadConsumer.passedOver >= unservedProof && !ch.mayCompete(from)
	looksAhead := ch.shouldFetch(v, from) || v.tooShallow
	switch {
	case from.held.mayStart() > 0, from.empty, !from.get && !prefetchFull:
		return Limit{}
	case isOnly && (from.prefetch > 0 || !looksAhead):
		return Limit{LimitSingleConsumer, int64(from.brokerPrefetch())}
	case looksAhead:
		return Limit{}
	}
	return ch.lookPastLimit(from)
}

// busiestKey returns the key with the most held deliveries from a source.
func (b *backlog) busiestKey(from *source) leaseclient.Identity {
	var longest ranked
	for _, q := range b.byKey {
		all := q.bySource[from]
		if len(all) > len(longest) || len(all) > 0 && len(all) == len(longest) && all.first().rank < longest.first().rank {
			longest = all
		}
	}
	return longest.first().Decision.Identity
}
