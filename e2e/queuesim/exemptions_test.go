package queuesim

import (
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// exemption is a difference to the plain broker that the manual admits, or the documentation of package dispatch.
type exemption struct {
	name string
	// section is the file and the anchor of the heading under which the difference is documented.
	section string
	// share is the highest share of the seeds that may need the excuse.
	share float64
}

var excuses []*exemption

func newExemption(name, section string) *exemption {
	e := &exemption{name, section, 1}
	excuses = append(excuses, e)
	return e
}

// inAtMost bounds the share of an excuse whose cause the sidecar itself can bring about.
func (e *exemption) inAtMost(share float64) *exemption {
	e.share = share
	return e
}

// mostSeeds returns how many of some seeds may need the excuse. It allows for four standard deviations.
func (e *exemption) mostSeeds(seeds uint64) int {
	mean := e.share * float64(seeds)
	return int(mean+4*math.Sqrt(mean)) + 1
}

var (
	workerReturns = newExemption("lost job: the worker returns it", "docs/delivery-limits.md#why-the-limit-matters")
	channelEnds   = newExemption("lost job: the broker ends its channel", "docs/delivery-limits.md#choose-a-limit")
	sidecarStops  = newExemption("lost job: the sidecar stops with its worker", "docs/delivery-limits.md#choose-a-limit")
	crossesCancel = newExemption("lost job: it crosses a cancel", "docs/delivery-limits.md#choose-a-limit")
	waitsTooLong  = newExemption("lost job: it waits for 15 minutes", "docs/delivery-limits.md#why-the-limit-matters")
	behindOwnJob  = newExemption("lost job: the worker leaves with an earlier job", "rabbit/dispatch/doc.go#counted-requeues")
	cannotStay    = newExemption("lost job: it cannot stay", "rabbit/dispatch/doc.go#limitations-of-deferred-requeues")
	tooHasty      = newExemption("lost job, idle worker: a hasty consumer", "rabbit/dispatch/doc.go#limitations-of-deferred-requeues")
	usualReturn   = newExemption("lost job: the limit is below the usual returns", "rabbit/dispatch/doc.go#counted-requeues")
	endOfStay     = newExemption("lost job: the limit is below the returns of a backlog", "rabbit/dispatch/doc.go#counted-requeues")

	copyWouldBeLate = newExemption("lost job: later jobs would overtake its copy", "docs/delivery-limits.md#when-a-job-isnt-republished")
	copiedTooOften  = newExemption("lost job: it has been republished too often", "docs/delivery-limits.md#when-a-job-isnt-republished")

	leaseTaken   = newExemption("second run: lease lost", "docs/retries.md#automatic-retries")
	timeExceeded = newExemption("second run: time limit", "docs/retries.md#automatic-retries")
	storeOutage  = newExemption("second run: long outage of Valkey", "docs/retries.md#automatic-retries")
	channelLost  = newExemption("second run, method: connection lost", "docs/retries.md#automatic-retries")

	returnedTwice   = newExemption("order: two returns", "docs/fifo-per-key.md#restarts")
	sidecarReturned = newExemption("order: two returns by the sidecar", "docs/fifo-per-key.md#restarts").inAtMost(0.015)
	crossedClose    = newExemption("order: a delivery crosses a close", "docs/fifo-per-key.md#restarts").inAtMost(0.005)
	requeuedLast    = newExemption("order: no delivery limit", "docs/fifo-per-key.md#create-the-queues")
	otherQueue      = newExemption("order: another queue", "docs/fifo-per-key.md#routing-and-priorities")

	serverDown  = newExemption("idle worker, method: outage", "docs/what-happens-when.md#valkey-is-down")
	noLookAhead = newExemption("idle worker: single active consumer", "docs/prefetch.md#how-jobs-wait-for-a-busy-key")
	behindBusy  = newExemption("idle worker: the look-ahead ends", "rabbit/dispatch/doc.go#look-ahead-limitations")
	pollsNoMore = newExemption("idle worker: the worker has stopped polling", "rabbit/dispatch/doc.go#look-ahead-limitations")
	behindGone  = newExemption("idle worker: an earlier job is gone", "rabbit/dispatch/doc.go#limitations-of-deferred-requeues")
	placeLost   = newExemption("idle worker: a return during an outage", "rabbit/dispatch/doc.go#limitations-of-deferred-requeues")
	behindLost  = newExemption("idle worker: a lost job may run", "docs/without-a-library.md#how-the-sidecar-matches-a-write-to-a-lease")

	namesLease = newExemption("no restart: the worker names its lease", "docs/without-a-library.md#when-the-worker-isnt-restarted")

	lostFreesPlace = newExemption("prefetch: a lost job", "docs/without-a-library.md#when-the-worker-isnt-restarted")

	equalMessage = newExemption("cancel: an equal message has come back", "docs/known-limits.md#an-identical-message-can-be-cancelled-instead")

	heldOutlivesPurge = newExemption("method: purge", "docs/known-limits.md#a-purge-misses-the-jobs-that-wait-in-a-sidecar")
	pollWaits         = newExemption("method: basic.get waits", "rabbit/dispatch/doc.go#counted-requeues")
	refusalCloses     = newExemption("method: a refusal closes the channel", "docs/known-limits.md#the-worker-isnt-notified-of-a-refused-message")
)

// TestEachExemptionIsDocumented checks that each exemption names a section of the manual or of
// package dispatch. It looks up only the latter, because TestEveryLinkInTheTreeResolves in
// e2e/manual checks that the manual's sections exist.
func TestEachExemptionIsDocumented(t *testing.T) {
	const dispatchDoc = "rabbit/dispatch/doc.go"
	var dispatchSections []string
	for line := range strings.Lines(string(must(os.ReadFile("../../" + dispatchDoc)))) {
		if heading, ok := strings.CutPrefix(line, "// # "); ok {
			anchor := strings.Join(strings.Fields(strings.ToLower(heading)), "-")
			dispatchSections = append(dispatchSections, dispatchDoc+"#"+anchor)
		}
	}

	for _, e := range excuses {
		inManual := strings.HasPrefix(e.section, "docs/") && strings.Contains(e.section, ".md#")
		if !inManual && !slices.Contains(dispatchSections, e.section) {
			t.Errorf("the exemption %q names %s, which is not a section of the manual or of package dispatch", e.name, e.section)
		}
	}
}

// when returns the excuse if its cause is there, and otherwise nil.
func (e *exemption) when(cause bool) *exemption {
	if !cause {
		return nil
	}
	return e
}

// outageExemption applies to a wait that would not be too long without the time of an outage.
func (w *world) outageExemption(waited, permitted time.Duration) *exemption {
	ends := w.outageEnds
	if expiry := w.outageBegan.Add(leaseTTL); w.strandedLeases && expiry.After(ends) {
		ends = expiry
	}
	down := min(waited, time.Since(w.outageBegan)) - max(0, time.Since(ends))
	return serverDown.when(!ends.IsZero() && down > 0 && waited-down <= permitted)
}

// hasty reports whether a worker gives up within a few round trips to the lease store.
func hasty(behavior plan) bool { return behavior.duration("patience") <= 10*time.Millisecond }

// keyAtWorker reports whether a run has the lease on a job's key. A stale attempt may hang beside a free key.
func (w *world) keyAtWorker(j *job) bool {
	return slices.ContainsFunc(w.runs, func(r *attempt) bool { return r.running() && w.leased(r) && r.job.target == j.target })
}

// retryExemption returns the reason why a run may not count.
func (w *world) retryExemption(r *attempt) *exemption {
	// An acknowledgement is on its way for a moment after the run.
	metOutage := r.received.Before(w.outageEnds) && (r.ended.IsZero() || r.ended.Add(time.Second).After(w.outageBegan))
	// The time of a job in the buffer runs out behind one that overruns.
	delaysIt := func(o *attempt) bool {
		return o.client == r.client && o.mishap == "overruns" && o.ended.After(r.received)
	}
	late := r.mishap == "overruns" || w.plan["limit"] != "hard" && slices.ContainsFunc(w.runs, delaysIt)
	switch {
	case r.mishap == "loses-lease", r.job.number == 0 && w.commands.started > 0:
		return leaseTaken
	case late && (w.plan["limit"] == "hard" || r.wanted):
		return timeExceeded
	case metOutage && w.plan["incident"] == "long-store-outage":
		return storeOutage
	}
	return channelLost.when(r.client.closeExcuse != nil || r.client.missedHeartbeats || metOutage && w.plan["incident"] == "broker-restart")
}

func (w *world) orderExemption(earlier, later *job) *exemption {
	passedIt := func(r *attempt) bool {
		return r.job.queue != earlier.queue && r.job.target == earlier.target && earlier.cameBack > 0 && r.received.After(earlier.returned)
	}
	if slices.ContainsFunc(w.runs, passedIt) {
		return otherQueue
	}
	anyFromEarlier := func(is func(*job) bool) bool {
		return slices.ContainsFunc(w.jobs[earlier.number:], func(j *job) bool { return j.target == later.target && is(j) })
	}
	switch {
	case w.requeuesLast(w.queues[earlier.queue]) && earlier.cameBack > 0:
		return requeuedLast
	case anyFromEarlier(func(j *job) bool { return j.fromWorker >= 2 }):
		return returnedTwice
	case anyFromEarlier(func(j *job) bool { return j.cameBack >= 2 }):
		return sidecarReturned
	}
	return crossedClose.when(later.crossedClose)
}

func (w *world) prefetchExemption(c *client, limit int) *exemption {
	leased := slices.DeleteFunc(slices.Clone(c.hand), func(r *attempt) bool { return !w.leased(r) })
	return lostFreesPlace.when(len(leased) <= limit)
}

func (w *world) closeExemption(c *client, cause wire.Close) *exemption {
	lostRun := func(r *attempt) bool { return r.client == c && w.retryExemption(r) != nil }
	switch {
	case w.plan["incident"] == "broker-restart" && time.Since(w.outageEnds) < time.Second:
		return channelLost
	case c.missedHeartbeats:
		return channelLost
	}
	return refusalCloses.when(cause.Method == wire.BasicPublish && slices.ContainsFunc(w.runs, lostRun))
}

func (w *world) slowReplyExemption(c *client, replies []wire.Method) *exemption {
	if slices.Contains(replies, wire.BasicGetEmpty) && w.holds(c.k.queue, func(d *delivery) bool { return d.message.count >= 4 }) {
		return pollWaits
	}
	return w.outageExemption(replyTime, idleTime)
}

// holds reports whether a queue has a matching unacknowledged message.
func (w *world) holds(queue string, is func(*delivery) bool) bool {
	return slices.ContainsFunc(w.jobs, func(j *job) bool {
		return j.queue == queue && j.queued() && j.messages[0].out != nil && is(j.messages[0].out)
	})
}

// hasEarlierReady reports whether an earlier job of the same target is ready in the queue.
func (w *world) hasEarlierReady(j *job) bool {
	return slices.ContainsFunc(w.jobs[:j.number], func(o *job) bool {
		return o.queue == j.queue && o.target == j.target && o.queued() && o.messages[0].out == nil
	})
}

// idleExemption returns the reason why a job of a free target may wait beside idle workers.
func (w *world) idleExemption(j *job, idleFor time.Duration) *exemption {
	if e := w.outageExemption(idleFor, idleTime); e != nil {
		return e
	}
	// The worker has left a delivery behind on a closed channel, and its process lives on.
	blockedByStale := func(o *job) bool {
		return slices.ContainsFunc(w.runs, func(r *attempt) bool {
			return r.job.target == o.target && !r.answered && !slices.Contains(r.client.hand, r) && !isClosed(r.client.closed)
		})
	}
	if blockedByStale(j) {
		return behindLost
	}
	// A sidecar requeues the jobs that it has fetched for basic.get only once, even if the worker consumes by now.
	leftByPoller := func(d *delivery) bool {
		isPolled := d.consumer.tag == "" && d.message.count > 0 && w.jobs[parseBody(d.message.body).Job].target == j.target
		return isPolled && slices.ContainsFunc(d.message.queue.consumers, func(c *consumer) bool { return c.ch == d.consumer.ch })
	}
	if w.holds(j.queue, leftByPoller) {
		return pollsNoMore
	}
	stillFetches := time.Since(w.fetchedAt[j.queue]) <= idleTime
	if hasty(w.plan) && time.Since(w.fetchedAt["jobs"]) <= idleTime {
		return tooHasty
	}
	lostPlace := func(o *job) bool {
		return o.lostPlace && o.target == j.target && o.queued() && time.Since(o.returned) <= idleTime
	}
	if w.plan.duration("patience") <= 2*time.Second && slices.ContainsFunc(w.jobs, lostPlace) {
		return placeLost
	}
	gone := func(o *job) bool { return o.cameBack > 0 && !o.queued() && !o.acknowledged }
	if shortLived := w.plan.duration("patience") < time.Hour || w.plan["later"] == "varies"; shortLived || j.counted >= 2 {
		if slices.ContainsFunc(w.jobs, gone) {
			return behindGone
		}
	}
	busyAhead := func(o *job) bool {
		if o.queue != j.queue || !o.queued() {
			return false
		}
		// A quorum queue can deliver a later job first, which then waits for the earlier one.
		reordered := o.counted >= 2 || w.queues[o.queue].single && o.cameBack > 0
		outOfTurn := reordered && time.Since(o.delivered) <= idleTime && w.hasEarlierReady(o)
		return outOfTurn || blockedByStale(o) || time.Since(w.busyAt[o.target]) <= idleTime
	}
	if j.messages[0].out != nil && !w.hasEarlierReady(j) || !slices.ContainsFunc(w.jobs, busyAhead) {
		return nil
	}
	// The messages of a cancelled consumer must not keep the next one from fetching, even if it has the same tag.
	inTheWay := func(d *delivery) bool { return d.consumer.tag == "" || !d.consumer.cancelled && !d.consumer.merged }
	if w.queues[j.queue].single && w.holds(j.queue, inTheWay) {
		return noLookAhead
	}
	countedTwice := w.holds(j.queue, func(d *delivery) bool { return d.message.count >= 2 })
	return behindBusy.when(stillFetches || countedTwice && w.holds(j.queue, inTheWay))
}
