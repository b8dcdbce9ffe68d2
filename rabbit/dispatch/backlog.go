package dispatch

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/fence/sorted"
)

// backlog has the held deliveries of a channel that are complete and due. Each rule reads a short list of the deliveries that
// concern it, so that an event costs the same however many others wait. index.go says which lists have a delivery.
type backlog struct {
	// queue has all deliveries, in the order in which the worker should get them. tags has them by the broker's delivery tag.
	queue ranked
	tags  []*Arrival
	// byKey has the deliveries of each line, and groups those of each [Arrival.orderGroup].
	byKey  map[keyQueueID]*keyBacklog
	groups map[keyQueueID]*ranked
	// sources has the sources of the deliveries.
	sources []*source
	// active and advised are described at [indexState].
	active, withRequeueHint ranked
	// deadlines has the deliveries whose requeue can become due, the earliest first.
	deadlines []*Arrival
	// keysOverRequeueLimit counts the lines whose returns stop the look-ahead.
	keysOverRequeueLimit int
}

// sourceBacklog is the part of a backlog that one source has delivered.
type sourceBacklog struct {
	all ranked
	// ready and engaged are described at [indexState].
	ready, withLeaseState ranked
	// waiting counts the deliveries whose target is busy, and stopped those whose target a lost job has stopped.
	waiting, keyBlocked int
}

// notBusy counts the deliveries whose target is not known to be busy.
func (q *sourceBacklog) notBusy() int { return len(q.all) - q.waiting }

// keyBacklog is the part of a backlog that belongs to one line.
type keyBacklog struct {
	bySource map[*source]ranked
	// busy, stopped and worn are described at [indexState].
	busy, keyBlocked, overRequeueLimit ranked
	// redelivered has the deliveries with that flag, by their delivery counts. size counts all deliveries.
	redelivered []*Arrival
	size        int
}

// entry is the position of a delivery in a backlog. It is zero for any other delivery.
type entry struct {
	heldBy *Channel
	rank   int64
	// keyBacklog and group have the delivery. group is nil if the delivery keeps no order.
	keyBacklog *keyBacklog
	group      *ranked
	index      indexState
}

func byTag(a, b *Arrival) int { return cmp.Compare(a.tag, b.tag) }

func byDeliveryCount(a, b *Arrival) int {
	return cmp.Or(cmp.Compare(a.deliveryCount, b.deliveryCount), byRank(a, b))
}

// hold puts a delivery at an index of the held queue.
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

// setListed adds a delivery to the lists that do not depend on its state, or removes it from them.
func (b *backlog) setListed(a *Arrival, is bool) {
	b.queue.update(a, !is, is)
	b.tags = sorted.Update(b.tags, a, !is, is, byTag)
	a.from.held.all.update(a, !is, is)

	b.count(a.keyBacklog, -1)
	a.keyBacklog.setListed(a, is)
	b.count(a.keyBacklog, 1)

	if a.group == nil {
		return
	}
	a.group.update(a, !is, is)
	if behind := a.group.from(a.rank + 1).first(); behind != nil {
		behind.reindex() // it may have become the first of its group, or the second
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

// count adds a line to the counts of the backlog and of its sources if sign is 1, and subtracts the line if sign is -1.
// What a delivery has learned about its target also applies to the deliveries behind it.
func (b *backlog) count(q *keyBacklog, sign int) {
	busy, stopped, overLimit := q.busy.first(), q.keyBlocked.first(), q.overRequeueLimit.first()
	// A crash of the worker ends the lost job, so the jobs of a stopped target risk one count only.
	if overLimit != nil && (stopped == nil || overLimit.rank < stopped.rank) {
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

// deliveriesOf returns the deliveries of some lines, as a new list. A line may be named repeatedly.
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

// setStream records whether a source is a stream. That decides the groups of its deliveries.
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
