package queuesim

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// excuse is a difference to the plain broker that the manual admits.
type excuse struct{ name, sentence string }

var excuses []*excuse

func admit(name, sentence string) *excuse {
	e := &excuse{name, sentence}
	excuses = append(excuses, e)
	return e
}

var (
	workerReturns = admit("lost job: the worker returns it", "A quorum queue drops or dead-letters a message that comes back too often")
	sidecarStops  = admit("lost job: the sidecar stops with its worker", "a sidecar that stops")
	cannotStay    = admit("lost job: it cannot stay", "No job can stay")
	tooHasty      = admit("lost job, idle worker: a hasty consumer", "A consumer must wait at least as long as a lease takes")

	leaseTaken   = admit("second run: lease lost", "An operator took the lease away, or Valkey lost it.")
	timeExceeded = admit("second run: time limit", "The run [took too long]")
	storeOutage  = admit("second run: long outage of Valkey", "The lease was not renewed in time: Valkey was unreachable")
	channelLost  = admit("second run, method: connection lost", "a job runs again when its worker requeues it, crashes, or loses its channel")

	returnedTwice = admit("order: two returns", "A job has come back to a quorum queue twice")
	otherQueue    = admit("order: another queue", "Another queue has jobs of the same key.")

	serverDown  = admit("idle worker, method: outage", "While Valkey is down, no job starts")
	noLookAhead = admit("idle worker: single active consumer", "An exclusive or single active consumer with its own prefetch gets no look-ahead.")
	behindBusy  = admit("idle worker: the look-ahead ends", "The look-ahead stops at a job that a quorum queue has counted twice, and starts over with each consumer.")
	behindGone  = admit("idle worker: an earlier job is gone", "A returned job that is purged or dropped delays its key")
	behindLost  = admit("idle worker: a lost job may run", "worker gets no later job of the key until the old run is over")

	lostFreesPlace = admit("prefetch: a lost job", "does not count, so that a run that hangs")

	heldOutlivesPurge = admit("method: purge", "A purge misses the jobs that wait in a sidecar.")
	pollWaits         = admit("method: basic.get waits", "After four returns, `basic.get` waits")
	transactionFails  = admit("method: tx.select", "`tx.select` can be refused")
	refusalCloses     = admit("method: a refusal closes the channel", "The channel stays open, unless the worker has no consumer and no other job left.")
)

func TestManualHasEachExcuse(t *testing.T) {
	var words []string
	for _, page := range append(must(filepath.Glob("../../docs/*.md")), "../../README.md") {
		words = append(words, strings.Fields(string(must(os.ReadFile(page))))...)
	}
	manual := strings.Join(words, " ")

	for _, e := range excuses {
		if !strings.Contains(manual, e.sentence) {
			t.Errorf("the manual lacks %q, for the excuse %q", e.sentence, e.name)
		}
	}
}

// when returns the excuse if its cause is there, and otherwise nil.
func (e *excuse) when(cause bool) *excuse {
	if !cause {
		return nil
	}
	return e
}

// outageExcuse applies during an outage, and until the leases of that time have expired.
func (w *world) outageExcuse() *excuse {
	return serverDown.when(time.Since(w.outageEnds) < leaseTTL)
}

// returnExcuse returns the cause that the manual names for a counted return from a channel.
func (w *world) returnExcuse(j *job, ch *channel) *excuse {
	habit := w.workers[slices.IndexFunc(w.workers, func(k *worker) bool { return k.name == ch.conn.client })].habit
	closesChannel := habit["ends"] != "nothing"
	closesConnection := closesChannel && habit["ends"] != "channel"
	switch {
	case j.handedOut:
		return workerReturns
	case habit["ends"] == "sidecar":
		return sidecarStops
	case hasty(habit) && habit["cancels"] == "no" && closesChannel && !w.targetInHand(j):
		return tooHasty
	}
	return cannotStay.when(ch.recovered ||
		habit["beside"] == "exclusive-queue" && closesConnection ||
		habit["beside"] == "plain-consumer" && closesChannel ||
		habit["beside"] == "transaction" && habit["ends"] == "channel")
}

// hasty reports whether a worker gives up within a few round trips to the lease store.
func hasty(habit plan) bool { return habit.duration("patience") <= 10*time.Millisecond }

func (w *world) targetInHand(j *job) bool {
	return slices.ContainsFunc(w.runs, func(r *run) bool { return r.running() && r.job.target == j.target })
}

// dropExcuse applies if most returns of a job have had a cause.
func (w *world) dropExcuse(j *job) *excuse { return j.returnExcuse.when(j.returns <= deliveryLimit/2) }

// rerunExcuse returns the reason why a run may not count.
func (w *world) rerunExcuse(r *run) *excuse {
	// An acknowledgement is on its way for a moment after the run.
	metOutage := r.received.Before(w.outageEnds) && (r.ended.IsZero() || r.ended.Add(time.Second).After(w.outageBegan))
	// The time of a job in the buffer runs out behind one that overruns.
	delaysIt := func(o *run) bool { return o.client == r.client && o.mishap == "overruns" && o.ended.After(r.received) }
	late := r.mishap == "overruns" || w.plan["limit"] != "hard" && slices.ContainsFunc(w.runs, delaysIt)
	switch {
	case r.mishap == "loses-lease":
		return leaseTaken
	case late && (w.plan["limit"] == "hard" || r.wanted):
		return timeExceeded
	case metOutage && w.plan["incident"] == "long-store-outage":
		return storeOutage
	}
	return channelLost.when(r.client.closeExcuse != nil || r.client.missedHeartbeats || metOutage && w.plan["incident"] == "broker-restart")
}

func (w *world) orderExcuse(earlier, later *job) *excuse {
	passedIt := func(r *run) bool {
		return r.job.queue != earlier.queue && r.job.target == earlier.target && earlier.cameBack > 0 && r.received.After(earlier.returned)
	}
	if slices.ContainsFunc(w.runs, passedIt) {
		return otherQueue
	}
	return returnedTwice.when(slices.ContainsFunc(w.jobs, func(j *job) bool {
		return j.target == later.target && j.number >= earlier.number && j.cameBack >= 2
	}))
}

func (w *world) prefetchExcuse(c *client, limit int) *excuse {
	leased := slices.DeleteFunc(slices.Clone(c.hand), func(r *run) bool { return !w.leased(r) })
	return lostFreesPlace.when(len(leased) <= limit)
}

func (w *world) closeExcuse(c *client, cause wire.Close) *excuse {
	lostRun := func(r *run) bool { return r.client == c && w.rerunExcuse(r) != nil }
	switch {
	case w.plan["incident"] == "broker-restart" && time.Since(w.outageEnds) < time.Second:
		return channelLost
	case c.missedHeartbeats:
		return channelLost
	case cause.Method == wire.TxSelect:
		return transactionFails.when(slices.ContainsFunc(w.jobs, func(j *job) bool { return j.counted >= 2 }))
	}
	return refusalCloses.when(cause.Method == wire.BasicPublish && slices.ContainsFunc(w.runs, lostRun))
}

func (w *world) slowReplyExcuse(c *client, replies []wire.Method) *excuse {
	if slices.Contains(replies, wire.BasicGetEmpty) && w.holds(c.k.queue, func(d *delivery) bool { return d.message.count >= 4 }) {
		return pollWaits
	}
	return w.outageExcuse()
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

// idleExcuse returns the reason why a job of a free target may wait beside idle workers.
func (w *world) idleExcuse(j *job) *excuse {
	if e := w.outageExcuse(); e != nil {
		return e
	}
	// The worker has left a delivery behind on a closed or recovered channel, and its process lives on.
	mayRun := func(r *run) bool {
		return !r.answered && !slices.Contains(r.client.hand, r) && !isClosed(r.client.closed)
	}
	if slices.ContainsFunc(w.runs, mayRun) {
		return behindLost
	}
	stillFetches := time.Since(w.fetchedAt[j.queue]) <= idleTime
	if hasty(w.plan) && time.Since(w.fetchedAt["jobs"]) <= idleTime {
		return tooHasty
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
		outOfTurn := o.counted >= 2 && time.Since(o.delivered) <= idleTime && w.hasEarlierReady(o)
		return outOfTurn || time.Since(w.busyAt[o.target]) <= idleTime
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
