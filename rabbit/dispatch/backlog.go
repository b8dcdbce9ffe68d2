package dispatch

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/fence/sorted"
)

// backlog contains a channel's held deliveries that have fully arrived and are due to run. It
// indexes them in several short lists, so that the cost of an event doesn't depend on how many
// deliveries are waiting. index.go decides which lists a delivery belongs in.
type backlog struct {
	// queue lists all deliveries in the order in which the worker should receive them. tags lists
	// the same deliveries sorted by the broker's delivery tag.
	queue ranked
	tags  []*Arrival
	// byKey indexes the deliveries by key and queue, and groups indexes them by
	// [Arrival.orderGroup].
	byKey  map[keyQueueID]*keyBacklog
	groups map[keyQueueID]*ranked
	// sources lists the consumers and basic.get sources that have at least one delivery in the
	// backlog.
	sources []*source
	// active lists the deliveries that must be checked whether or not the worker can take more
	// jobs. withRequeueHint lists the deliveries whose lease request failed for a reason that
	// suggests a requeue. Both mirror flags in [indexState].
	active, withRequeueHint ranked
	// deadlines lists the deliveries that have a requeue deadline, earliest first.
	deadlines []*Arrival
	// keysOverRequeueLimit counts the keys that have a job which has been requeued too often. While
	// there is such a key, the sidecar fetches no jobs beyond the worker's prefetch.
	keysOverRequeueLimit int
	// oftenRequeued counts the deliveries whose delivery count has reached maxWaitRequeues. While
	// there is one, the sidecar looks past no backlog.
	oftenRequeued int
	// servedElsewhere counts the deliveries whose [indexState] has the flag of that name set.
	servedElsewhere int
	passedOn        passedOn
}

// sourceBacklog is the part of a channel's backlog that came from one consumer or basic.get source.
type sourceBacklog struct {
	all ranked
	// ready and withLeaseState list the deliveries whose [indexState] has the ready or
	// hasLeaseState flag set, respectively.
	ready, withLeaseState ranked
	// waiting counts the deliveries whose key is busy (its lease isn't available to this worker).
	// keyBlocked counts the deliveries whose key is blocked by a stale attempt (one that lost its
	// lease but may still be running).
	waiting, keyBlocked int
	// unblocked counts the deliveries whose [indexState] has the flag of that name set.
	unblocked int
}

// mayStart returns how many of the deliveries the worker could receive at once, as far as is known.
// Unlike notBusy, it leaves out the jobs that must wait for an earlier job with the same key.
func (q *sourceBacklog) mayStart() int { return min(q.unblocked, q.notBusy()) }

// notBusy returns the number of deliveries whose key isn't known to be busy.
func (q *sourceBacklog) notBusy() int { return len(q.all) - q.waiting }

// keyBacklog is the part of a channel's backlog that has the same key and comes from the same
// queue.
type keyBacklog struct {
	bySource map[*source]ranked
	// busy, keyBlocked and overRequeueLimit each list the deliveries whose [indexState] has the
	// flag of that name set.
	busy, keyBlocked, overRequeueLimit ranked
	// redelivered lists the key's redelivered messages, sorted by delivery count. size counts all
	// of the key's deliveries.
	redelivered []*Arrival
	size        int
	// servedElsewhere is the key's part of the backlog's count.
	servedElsewhere int
}

// entry records where a delivery is stored in a backlog. It is the zero value if the delivery isn't
// in a backlog.
type entry struct {
	heldBy *Channel
	rank   int64
	// keyBacklog and group are the lists that contain the delivery. group is nil if the delivery
	// has no ordering constraints.
	keyBacklog *keyBacklog
	group      *ranked
	index      indexState
}

func byTag(a, b *Arrival) int { return cmp.Compare(a.tag, b.tag) }

func byDeliveryCount(a, b *Arrival) int {
	return cmp.Or(cmp.Compare(a.deliveryCount, b.deliveryCount), byRank(a, b))
}

// hold inserts a delivery into the held queue at the given index.
func (ch *Channel) hold(a *Arrival, at int) { ch.holdWithRank(a, ch.held.queue.rankAt(at)) }

func (ch *Channel) holdWithRank(a *Arrival, rank int64) {
	h := &ch.held
	if h.byKey == nil {
		h.byKey, h.groups = make(map[keyQueueID]*keyBacklog), make(map[keyQueueID]*ranked)
	}
	if h.byKey[a.keyQueue] == nil {
		h.byKey[a.keyQueue] = &keyBacklog{bySource: make(map[*source]ranked)}
	}
	order := a.orderGroup()
	if h.groups[order] == nil && order != (keyQueueID{}) {
		h.groups[order] = &ranked{}
	}
	if len(a.from.held.all) == 0 {
		h.sources = append(h.sources, a.from)
	}
	a.entry = entry{heldBy: ch, rank: rank, keyBacklog: h.byKey[a.keyQueue], group: h.groups[order]}
	h.setListed(a, true)
	a.reindex()
}

// take removes a delivery from the backlog.
func (b *backlog) take(a *Arrival) {
	b.updateIndexes(a, indexState{})
	b.setListed(a, false)
	if a.keyBacklog.size == 0 {
		delete(b.byKey, a.keyQueue)
	}
	if a.group != nil && len(*a.group) == 0 {
		delete(b.groups, a.orderGroup())
	}
	if len(a.from.held.all) == 0 {
		b.sources = slices.DeleteFunc(b.sources, func(from *source) bool { return from == a.from })
	}
	a.entry = entry{}
}

// setListed adds a delivery to the lists that don't depend on its state. If the boolean argument is
// false, it removes the delivery from them instead.
func (b *backlog) setListed(a *Arrival, is bool) {
	b.queue.update(a, !is, is)
	b.tags = sorted.Update(b.tags, a, !is, is, byTag)
	a.from.held.all.update(a, !is, is)
	if a.deliveryCount >= maxWaitRequeues {
		b.oftenRequeued += change(!is, is)
	}

	b.count(a.keyBacklog, -1)
	a.keyBacklog.setListed(a, is)
	b.count(a.keyBacklog, 1)

	if a.group == nil {
		return
	}
	a.group.update(a, !is, is)
	if behind := a.group.from(a.rank + 1).first(); behind != nil {
		behind.reindex() // it may have just become first in its group, or stopped being first
	}
}

func (q *keyBacklog) setListed(a *Arrival, is bool) {
	q.size -= len(q.bySource[a.from])
	q.bySource[a.from] = sorted.Update(q.bySource[a.from], a, !is, is, byRank)
	q.size += len(q.bySource[a.from])
	if len(q.bySource[a.from]) == 0 {
		delete(q.bySource, a.from)
	}
	if a.redelivered {
		q.redelivered = sorted.Update(q.redelivered, a, !is, is, byDeliveryCount)
	}
}

// count updates the counters of the backlog and its sources for one key's deliveries. sign is 1 to
// add the deliveries, and -1 to subtract them. If one delivery has found the key busy or blocked,
// all later deliveries with that key also count as busy or blocked.
func (b *backlog) count(q *keyBacklog, sign int) {
	busy, stopped, overLimit := q.busy.first(), q.keyBlocked.first(), q.overRequeueLimit.first()
	// An often requeued job normally stops the look-ahead (fetching beyond the prefetch), but not
	// if a stale attempt is blocking the job. A worker crash would also terminate the stale
	// attempt, so the job's delivery count could rise by only one.
	if overLimit != nil && q.servedElsewhere == 0 && (stopped == nil || overLimit.rank < stopped.rank) {
		b.keysOverRequeueLimit += sign
	}
	if busy == nil && stopped == nil {
		return
	}
	for from, all := range q.bySource {
		if busy != nil {
			from.held.waiting += sign * len(all.from(busy.rank))
		}
		if stopped != nil {
			from.held.keyBlocked += sign * len(all.from(stopped.rank))
		}
	}
}

// deliveriesOf returns a new list of the held deliveries with any of the given keys, in queue
// order. Duplicate keys are ignored.
func (b *backlog) deliveriesOf(keys ...keyQueueID) (all ranked) {
	seen := make(map[*keyBacklog]bool)
	for _, l := range keys {
		if q := b.byKey[l]; q != nil && !seen[q] {
			seen[q] = true
			for _, part := range q.bySource {
				all = append(all, part...)
			}
		}
	}
	slices.SortFunc(all, byRank)
	return all
}

// setStream records whether a source is a stream. If that changes, the source's held deliveries are
// reindexed, because a stream is ordered as a whole rather than per key.
func (ch *Channel) setStream(from *source, stream bool) {
	if from.stream == stream {
		return
	}
	all := slices.Clone(from.held.all)
	ranks := make([]int64, len(all))
	for i, a := range all {
		ranks[i] = a.rank
		ch.held.take(a)
	}
	from.stream = stream
	for i, a := range all {
		ch.holdWithRank(a, ranks[i])
	}
}
