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
		o := newRandomOwner(t, seed)
		ch := Of(o.ch)
		for step := range 200 {
			o.step()
			require.NoError(t, checkLists(ch), "seed %d, step %d", seed, step)
			require.NoError(t, checkCounts(ch), "seed %d, step %d", seed, step)
		}

		ch.Drop()

		h := &ch.held
		left := len(h.tags) + len(h.lines) + len(h.groups) + len(h.sources) + len(h.active) + len(h.advised) + len(h.deadlines)
		require.Zero(t, left+len(h.parkedOf), "seed %d: the entries of an empty backlog", seed)
	}
}

// checkLists looks for a delivery that the dispatcher would overlook.
func checkLists(ch *Channel) error {
	now := ch.s.rules.Now()
	overdue := ch.s.overdueLines(ch, now)
	for _, a := range ch.held.queue {
		want := ch.filingOf(a)
		if a.filed != want {
			return fmt.Errorf("delivery %d is filed as %+v, want %+v", a.tag, a.filed, want)
		}
		if slices.Contains(a.from.held.ready, a) != want.ready || slices.Contains(ch.held.active, a) != want.active {
			return fmt.Errorf("delivery %d is in the wrong lists for %+v", a.tag, want)
		}
		returns, _ := ch.s.requeueLimit(ch, a, now)
		if returns > 0 && a.mayRequeue(returns) && !slices.Contains(overdue, a.line) {
			return fmt.Errorf("delivery %d is due before its deadline", a.tag)
		}
	}
	return nil
}

// checkCounts compares the counts for the look-ahead with a pass over the held queue.
func checkCounts(ch *Channel) error {
	waiting, stopped := map[*source]int{}, map[*source]int{}
	busyLines, stoppedLines, wornLines := map[line]bool{}, map[line]bool{}, map[line]bool{}
	for _, a := range ch.held.queue {
		if a.state == busy || busyLines[a.line] {
			busyLines[a.line] = a.line != line{}
			waiting[a.from]++
		}
		if a.targetStopped() || stoppedLines[a.line] {
			stoppedLines[a.line] = true
			stopped[a.from]++
		} else if a.filed.worn {
			wornLines[a.line] = true
		}
	}
	for _, from := range ch.held.sources {
		if q := from.held; q.waiting != waiting[from] || q.stopped != stopped[from] {
			return fmt.Errorf("%d wait and %d are stopped, want %d and %d", q.waiting, q.stopped, waiting[from], stopped[from])
		}
	}
	if ch.held.wornLines != len(wornLines) {
		return fmt.Errorf("%d lines stop the look-ahead, want %d", ch.held.wornLines, len(wornLines))
	}
	return nil
}

func TestEachJobThatIsHandedOutLeadsItsGroup(t *testing.T) {
	// In these seeds a job has its lease while an earlier one of its group is idle, behind a delivery that asks.
	for _, seed := range []uint64{1293, 4264, 4716, 4759, 5400, 5747} {
		o := newRandomOwner(t, seed)

		for range 200 {
			o.step()
		}

		for name, j := range o.jobs {
			assert.False(t, j.overtook, "seed %d: job %s overtakes", seed, name)
		}
	}
}

func TestRoundVisitsNoJobThatCanOnlyWait(t *testing.T) {
	o := consuming(t, "jobs", each(1_000))
	o.rule.Alone = true
	o.hand("a")
	o.deliver("b")
	o.busy("b")

	for n := range 100 {
		o.deliver(fmt.Sprint("a", n), fmt.Sprint("b", n))
	}

	r := round{ch: Of(o.ch)}
	require.Nil(t, r.next(r.ch.held.queue.first().rank))
}

func TestAnyNumberOfUrgentJobsFitsBetweenTwoOthers(t *testing.T) {
	o := consuming(t, "jobs", each(1))
	o.hand("x")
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
