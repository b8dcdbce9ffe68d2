package dispatch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestListsAgreeWithTheHeldQueueAfterEachEvent(t *testing.T) {
	for seed := range uint64(100) {
		o := newRandomLoop(t, seed)
		ch := Of(o.ch)
		for step := range 200 {
			o.step()
			require.NoError(t, checkLists(ch), "seed %d, step %d", seed, step)
			require.NoError(t, checkCounts(ch), "seed %d, step %d", seed, step)
		}

		ch.Drop()

		h := &ch.held
		left := len(h.tags) + len(h.byKey) + len(h.groups) + len(h.sources) + len(h.active) + len(h.withRequeueHint) + len(h.deadlines)
		require.Zero(t, left+len(h.pendingByKey), "seed %d: the entries of an empty backlog", seed)
	}
}

// checkLists looks for a delivery that the dispatcher would overlook.
func checkLists(ch *Channel) error {
	now := ch.s.rules.Now()
	overdue := ch.s.overdueKeys(ch, now)
	for _, a := range ch.held.queue {
		want := ch.indexStateOf(a)
		if a.index != want {
			return fmt.Errorf("delivery %d is filed as %+v, want %+v", a.tag, a.index, want)
		}
		if slices.Contains(a.from.held.ready, a) != want.ready || slices.Contains(ch.held.active, a) != want.active {
			return fmt.Errorf("delivery %d is in the wrong lists for %+v", a.tag, want)
		}
		limit, _ := ch.s.requeueLimit(ch, a, now)
		if limit > 0 && a.mayRequeue(limit) && !slices.Contains(overdue, a.keyQueue) {
			return fmt.Errorf("delivery %d is due before its deadline", a.tag)
		}
	}
	return nil
}

// checkCounts compares the counts for the look-ahead with a pass over the held queue.
func checkCounts(ch *Channel) error {
	waiting, stopped := map[*source]int{}, map[*source]int{}
	busyLines, stoppedLines, wornLines := map[keyQueueID]bool{}, map[keyQueueID]bool{}, map[keyQueueID]bool{}
	for _, a := range ch.held.queue {
		if a.state == busy || busyLines[a.keyQueue] {
			busyLines[a.keyQueue] = a.keyQueue != keyQueueID{}
			waiting[a.from]++
		}
		if a.keyBlocked() || stoppedLines[a.keyQueue] {
			stoppedLines[a.keyQueue] = true
			stopped[a.from]++
		} else if a.index.overRequeueLimit {
			wornLines[a.keyQueue] = true
		}
	}
	for _, a := range ch.held.queue {
		if a.servedElsewhere() {
			delete(wornLines, a.keyQueue)
		}
	}
	for _, from := range ch.held.sources {
		if n := len(slices.DeleteFunc(slices.Clone(from.held.all), func(a *Arrival) bool { return !a.index.unblocked })); n != from.held.unblocked {
			return fmt.Errorf("%d are unblocked, want %d", from.held.unblocked, n)
		}
		if q := from.held; q.waiting != waiting[from] || q.keyBlocked != stopped[from] {
			return fmt.Errorf("%d wait and %d are stopped, want %d and %d", q.waiting, q.keyBlocked, waiting[from], stopped[from])
		}
	}
	often := slices.DeleteFunc(slices.Clone(ch.held.queue), func(a *Arrival) bool { return a.deliveryCount < maxWaitRequeues })
	if ch.held.oftenRequeued != len(often) {
		return fmt.Errorf("%d jobs were requeued often, want %d", ch.held.oftenRequeued, len(often))
	}
	if ch.held.keysOverRequeueLimit != len(wornLines) {
		return fmt.Errorf("%d lines stop the look-ahead, want %d", ch.held.keysOverRequeueLimit, len(wornLines))
	}
	return nil
}

func TestEachJobThatIsHandedOutLeadsItsGroup(t *testing.T) {
	// In these seeds a job has its lease while an earlier one of its group is idle, behind a delivery that asks.
	for _, seed := range []uint64{1293, 4264, 4716, 4759, 5400, 5747} {
		o := newRandomLoop(t, seed)

		for range 200 {
			o.step()
		}

		for name, j := range o.jobs {
			assert.False(t, j.overtook, "seed %d: job %s overtakes", seed, name)
		}
	}
}

func TestRoundVisitsNoJobThatCanOnlyWait(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1_000))
	o.rule.OnePerKey = true
	o.handOut("a")
	o.deliver("b")
	o.busy("b")

	for n := range 100 {
		o.deliver(fmt.Sprint("a", n), fmt.Sprint("b", n))
	}

	r := round{ch: Of(o.ch)}
	require.Nil(t, r.next(r.ch.held.queue.first().rank))
}

func TestAnyNumberOfUrgentJobsFitsBetweenTwoOthers(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.handOut("x")
	o.deliver("a")

	var want []string
	for n := range 100 {
		want = append(want, fmt.Sprint("b", n))
		o.deliverMessage(message{name: want[n], priority: 1})
	}

	var held []string
	for i, a := range Of(o.ch).held.queue {
		held = append(held, a.message.RoutingKey)
		require.Len(t, Of(o.ch).held.queue.from(a.rank), len(want)+1-i, "each job has its own rank")
	}
	require.Equal(t, append(want, "a"), held)
}
