package dispatch

import (
	"slices"
	"strconv"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// By default, RabbitMQ 4 deletes a job on its 21st requeue. Deferring requeues can't always prevent
// that, for example if the sidecar exits with its worker. As a last resort, the sidecar publishes a
// copy of a waiting job and acknowledges the original, instead of requeueing it. The copy goes to
// the back of the queue, with a delivery count of zero.
//
// A job remains held until its copy is confirmed. If republishing fails, the job is therefore
// deferred or requeued like any other.

const (
	// RepublishAt is the delivery count from which a waiting job is republished. It is above the 9
	// requeues that deferring can cost. It is below the default delivery limit of 20, to leave room
	// for real attempts, and for requeues that the sidecar can't intercept.
	RepublishAt = 15
	// maxCopies limits how often a job is republished. A job that kills its sidecar waits for its
	// own expired lease, just like a healthy job, and would never reach the delivery limit.
	maxCopies = 10
	// windowJobs and windowBytes limit the copies that are in memory and unconfirmed at a time.
	windowJobs  = 64
	windowBytes = 8 << 20
)

// copyState is what a delivery remembers about republishing.
type copyState struct {
	// earlier is how often the job had been republished before this delivery.
	earlier int
	// selected is set once the sidecar has tried to republish this delivery. It tries only once,
	// because an unconfirmed copy may have arrived.
	selected bool
	// inFlight is set from the copy's publish until it fails, or until the original is acknowledged.
	// The job must stay held during that time.
	inFlight bool
}

// mayCopy reports whether a held job may be republished. A job that this channel's worker has
// received near the delivery limit may not, so that the limit still removes a job that always fails.
func (ch *Channel) mayCopy(a *Arrival) bool {
	if a.Job == nil || a.from.stream || a.from.mayHaveTimedOut() || a.reachedMaxRequeues() || a.cancelledByOperator() {
		return false
	}
	hasFailedHere := a.deliveryCount >= RepublishAt && slices.Contains(ch.held.triedNearLimit, a.digest)
	return !a.copies.selected && a.copies.earlier < maxCopies && !hasFailedHere
}

// nearsLimit reports whether a key's held jobs should be republished instead of requeued.
func (ch *Channel) nearsLimit(q *keyBacklog) bool {
	for _, a := range slices.Backward(q.redelivered) {
		if a.deliveryCount < RepublishAt {
			break
		}
		if ch.mayCopy(a) {
			return true
		}
	}
	return false
}

// recordTry records that the worker is receiving a job; see [Channel.mayCopy].
func (h *held) recordTry(a *Arrival) {
	if a.deliveryCount >= RepublishAt-1 {
		h.triedNearLimit = append(h.triedNearLimit[max(0, len(h.triedNearLimit)-maxTracked):], a.digest)
	}
}

// Due selects the held jobs that are about to be requeued.
type Due func(*Arrival) bool

// AllJobs selects every held job.
func AllJobs(*Arrival) bool { return true }

// Jobs selects the held jobs of the consumer.
func (c ConsumerCancel) Jobs(a *Arrival) bool { return a.from == c.from }

// Overdue selects the held jobs that have waited for their leases for maxWait.
func (s *Dispatcher) Overdue(a *Arrival) bool { return a.heldBy.waitedTooLong(a, s.rules.Now()) }

// TakeOverdue reports whether, since the previous call, [Channel.Advance] has left an overdue job
// for the caller to republish.
func (s *Dispatcher) TakeOverdue() (has bool) {
	has, s.hasOverdue = s.hasOverdue, false
	return has
}

// Pause stops or resumes handing out held jobs and requeueing overdue ones. The caller must pause
// the dispatcher while it republishes: a job must not run while its copy is on its way, and a worker
// whose close is waiting would only turn further jobs into stale attempts.
func (s *Dispatcher) Pause(paused bool) { s.paused = paused }

// Republication is a list of held jobs from one queue that the caller should republish, in order.
// The caller alternates between [Republication.Next] and [Republication.Confirmed], and then calls
// [Republication.Finish].
type Republication struct {
	Queue string
	// MayBeOrdered is set unless the queue is known to have no single active consumer.
	MayBeOrdered bool
	// Left counts the jobs whose originals haven't been acknowledged.
	Left int

	ch                        *Channel
	unsent, window, confirmed []*Arrival
}

// Republications selects the keys that have a due job and a job near the delivery limit, and returns
// all of their held jobs.
func (ch *Channel) Republications(due Due) (all []*Republication) {
	if !ch.mayAckOriginals() {
		return nil
	}
	var keys []keyQueueID
	for key, q := range ch.held.byKey {
		if ch.nearsLimit(q) && slices.ContainsFunc(ch.held.deliveriesOf(key), due) {
			keys = append(keys, key)
		}
	}
	for _, a := range ch.held.deliveriesOf(keys...) {
		if !ch.mayCopy(a) {
			continue
		}
		i := slices.IndexFunc(all, func(r *Republication) bool { return r.Queue == a.Queue })
		if i < 0 {
			i = len(all)
			all = append(all, &Republication{Queue: a.Queue, MayBeOrdered: !slices.Contains(ch.consumers.competing, a.Queue), ch: ch})
		}
		a.copies.selected = true
		all[i].unsent = append(all[i].unsent, a)
		all[i].Left++
	}
	return all
}

// mayAckOriginals reports whether the sidecar's own acknowledgements would take effect at once.
func (ch *Channel) mayAckOriginals() bool {
	return !ch.s.session.EndedAtBroker(ch.Channel) && !ch.Committing() && ch.mayCommit()
}

// HasNext reports whether there are more copies to publish.
func (r *Republication) HasNext() bool { return len(r.unsent) > 0 && r.ch.mayAckOriginals() }

// Next returns the next copies to publish. It loads only their bodies.
func (r *Republication) Next() (copies []wire.Copy) {
	isReplaced := func(header string) bool { return isCopyHeader(header) || isPerDeliveryHeader(header) }
	for size := 0; r.HasNext() && len(copies) < windowJobs && size < windowBytes; {
		a := popFront(&r.unsent)
		if a.heldBy == nil {
			continue
		}
		m, props := a.Content()
		if props == nil {
			continue
		}
		added := wire.AppendTextField(nil, wire.HeaderFirstExchange, m.Exchange)
		added = wire.AppendTextField(added, wire.HeaderCopies, strconv.Itoa(a.copies.earlier+1))
		copies = append(copies, wire.Copy{RoutingKey: m.RoutingKey, Properties: props.Rewrite(isReplaced, added, ""), Body: m.Body})
		a.copies.inFlight, r.window, size = true, append(r.window, a), size+a.size
	}
	return copies
}

// CopiesHavePositions reports whether each held copy that has arrived since start has taken over the
// position of its original. A copy that is requeued before then leaves a requeue marker with its
// time of arrival, and later jobs of its key overtake it.
func (ch *Channel) CopiesHavePositions(start time.Time) bool {
	return !slices.ContainsFunc(ch.held.queue, func(a *Arrival) bool {
		if a.Job == nil || a.copies.earlier == 0 || a.since.Before(start) {
			return false
		}
		position, _ := a.Job.Position()
		return !position.Before(a.since)
	})
}

// isCopyHeader reports whether the sidecar sets the header on a republished job.
func isCopyHeader(header string) bool {
	return header == wire.HeaderFirstExchange || header == wire.HeaderCopies
}

// Confirmed takes the outcome for each copy of the latest call to Next.
func (r *Republication) Confirmed(isConfirmed []bool) {
	for i, a := range r.window {
		if a.copies.inFlight = isConfirmed[i]; isConfirmed[i] {
			r.confirmed = append(r.confirmed, a)
		}
	}
	r.window = nil
}

// Finish returns the frames that acknowledge the originals of the confirmed copies. The other jobs
// remain held.
//
// The originals must leave together. When a copy comes back and claims the requeue marker of its
// original, package jobs moves every earlier delivery without a marker ahead of it, which would
// include the later originals.
func (r *Republication) Finish() []byte {
	ch := r.ch
	var originals []span
	for _, a := range r.confirmed {
		if a.heldBy != nil {
			ch.held.take(a)
			original := ch.s.forget(ch, a)
			original.abandon()
			originals = append(originals, original)
		}
	}
	r.confirmed, r.Left = nil, r.Left-len(originals)
	return ch.withOwnCommit(ch.appendAcks(nil, wire.BasicAck, false, originals, 0))
}
