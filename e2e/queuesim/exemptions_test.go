package queuesim

import (
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// exemption is a difference to the plain broker that the manual admits, or the documentation of package dispatch.
type exemption struct {
	name, sentence string
	// share is the highest share of the seeds that may need the excuse.
	share float64
}

var excuses []*exemption

func newExemption(name, sentence string) *exemption {
	e := &exemption{name, sentence, 1}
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
	workerReturns = newExemption("lost job: the worker returns it", "A quorum queue drops or dead-letters a message that comes back too often")
	channelEnds   = newExemption("lost job: the broker ends its channel", "end of a channel")
	sidecarStops  = newExemption("lost job: the sidecar stops with its worker", "a sidecar that stops")
	crossesCancel = newExemption("lost job: it crosses a cancel", "a delivery during a cancel")
	waitsTooLong  = newExemption("lost job: it waits for 15 minutes", "15 minutes of waiting")
	behindOwnJob  = newExemption("lost job: the worker leaves with an earlier job", "also requeues the jobs that wait behind that job")
	cannotStay    = newExemption("lost job: it cannot stay", "No requeue can be deferred after basic.recover")
	tooHasty      = newExemption("lost job, idle worker: a hasty consumer", "A consumer must wait at least as long as a lease takes")
	usualReturn   = newExemption("lost job: the limit is below the usual returns", "2 in total; then the job stays with its sidecar")
	endOfStay     = newExemption("lost job: the limit is below the returns of a backlog", "a deferred backlog whose first job no up to 5, after timeouts")

	leaseTaken   = newExemption("second run: lease lost", "An operator took the lease away, or Valkey lost it.")
	timeExceeded = newExemption("second run: time limit", "The run [took too long]")
	storeOutage  = newExemption("second run: long outage of Valkey", "The lease was not renewed in time: Valkey was unreachable")
	channelLost  = newExemption("second run, method: connection lost", "a job runs again when its worker requeues it, crashes, or loses its channel")

	returnedTwice   = newExemption("order: two returns", "A job has come back to a quorum queue twice")
	sidecarReturned = newExemption("order: two returns by the sidecar", "A job has come back to a quorum queue twice").inAtMost(0.015)
	crossedClose    = newExemption("order: a delivery crosses a close", "is on its way to the sidecar when the worker closes its channel").inAtMost(0.005)
	requeuedLast    = newExemption("order: no delivery limit", "puts a requeued job last")
	otherQueue      = newExemption("order: another queue", "Another queue has jobs with the same key.")

	serverDown  = newExemption("idle worker, method: outage", "While Valkey is down, no job starts")
	noLookAhead = newExemption("idle worker: single active consumer", "An exclusive or single active consumer with its own prefetch gets no look-ahead.")
	behindBusy  = newExemption("idle worker: the look-ahead ends", "The look-ahead stops at a job that a quorum queue has counted twice, and starts over with each consumer.")
	behindGone  = newExemption("idle worker: an earlier job is gone", "A requeued job that is purged or dropped delays its key")
	placeLost   = newExemption("idle worker: a return during an outage", "A job that is requeued while Valkey is down")
	behindLost  = newExemption("idle worker: a lost job may run", "worker gets no later job of the key until the old run is over")

	namesLease = newExemption("no restart: the worker names its lease", "No job ever waits for a lost one.")

	lostFreesPlace = newExemption("prefetch: a lost job", "A stale attempt does not count towards the prefetch")

	equalMessage = newExemption("cancel: an equal message has come back", "can reject that one instead")

	heldOutlivesPurge = newExemption("method: purge", "A purge misses the jobs that wait in a sidecar.")
	pollWaits         = newExemption("method: basic.get waits", "After four requeues, basic.get waits")
	refusalCloses     = newExemption("method: a refusal closes the channel", "The channel stays open, unless the worker has no consumer and no other job left.")
)

func TestEachExemptionIsDocumented(t *testing.T) {
	var words []string
	for _, page := range append(must(filepath.Glob("../../docs/*.md")), "../../README.md", "../../rabbit/dispatch/doc.go") {
		text := strings.ReplaceAll(string(must(os.ReadFile(page))), "\n//", "\n")
		words = append(words, strings.Fields(text)...)
	}
	manual := strings.Join(words, " ")

	for _, e := range excuses {
		if !strings.Contains(manual, e.sentence) {
			t.Errorf("the manual lacks %q, for the excuse %q", e.sentence, e.name)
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

func (w *world) keyAtWorker(j *job) bool {
	return slices.ContainsFunc(w.runs, func(r *attempt) bool { return r.running() && r.job.target == j.target })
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
	barred := func(o *job) bool {
		return slices.ContainsFunc(w.runs, func(r *attempt) bool {
			return r.job.target == o.target && !r.answered && !slices.Contains(r.client.hand, r) && !isClosed(r.client.closed)
		})
	}
	if barred(j) {
		return behindLost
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
		return outOfTurn || barred(o) || time.Since(w.busyAt[o.target]) <= idleTime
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
