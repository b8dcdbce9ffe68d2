package fence

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// TestResumedLeaseFinishesItsOwnCommitsFirst: the process before has died with
// two commits accepted, and the lease stands.
func TestResumedLeaseFinishesItsOwnCommitsFirst(t *testing.T) {
	for _, told := range []bool{true, false} {
		t.Run(map[bool]string{true: "before the worker is told", false: "before the first commit"}[told], func(t *testing.T) {
			virtual(t, func(t *testing.T, b *fixture) {
				dead, stop := b.coordinator(t, &recorder{}, -1)
				l := b.acquire(t, "one")
				begin(t, dead, l, "a1", "a2")
				stop()
				r := &recorder{}
				c, _ := b.coordinator(t, r, -1)
				if told {
					require.NoError(t, c.SettleBefore(t.Context(), l.Ref()))
				} else {
					c.End(begin(t, c, l, "b1")[0], leaseclient.OutcomeConfirmed)
				}
				if got := r.settled(); !slices.Equal(got, []string{"a1", "a2"}) {
					t.Fatalf("settled %v", got)
				}
				// A worker that repeats its write hears what became of it.
				if o, ended := begin(t, c, l, "a2")[0].Prior(); !ended || o != leaseclient.OutcomeConfirmed {
					t.Errorf("told %q %v", o, ended)
				}
			})
		})
	}
}

// TestCommitRepeatedAfterARestartGetsItsSettledOutcome: the worker asks for nothing else.
func TestCommitRepeatedAfterARestartGetsItsSettledOutcome(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		begin(t, dead, l, "a1")
		stop()
		c, _ := b.coordinator(t, &recorder{}, -1)
		if o, ended := begin(t, c, l, "a1")[0].Prior(); !ended || o != leaseclient.OutcomeConfirmed {
			t.Errorf("told %q %v", o, ended)
		}
	})
}

// TestTwoWritersOfOneLeaseDoNotKeepEachOtherOut: a dispatcher and the sidecar that has
// adopted its lease both write. Each waits for what the other has open, and nothing is
// sent twice.
func TestTwoWritersOfOneLeaseDoNotKeepEachOtherOut(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		r := &recorder{}
		l := b.acquire(t, "one")
		var wg sync.WaitGroup
		for _, name := range []string{"a", "b"} {
			c, _ := b.coordinator(t, r, -1)
			wg.Go(func() {
				for i := range 10 {
					as, err := c.Begin(t.Context(), l.Ref(), publishes(fmt.Sprint(name, i)))
					if err != nil {
						t.Errorf("begin %s%d: %v", name, i, err)
						return
					}
					c.End(as[0], leaseclient.OutcomeConfirmed)
				}
			})
		}
		wg.Wait()
		if got := r.settled(); len(got) > 0 {
			t.Errorf("sent again: %v", got)
		}
	})
}

// TestLateEndDoesNotLetASuccessorOvertakeASettler: the effect is being sent for the second
// time when its own sidecar hears that the first time was enough.
func TestLateEndDoesNotLetASuccessorOvertakeASettler(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		first, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		as := begin(t, first, l, "a1")
		b.release(t, l)
		sending, arrives := make(chan struct{}), make(chan struct{})
		settles := replayerFunc(func(_ context.Context, entries []leaseclient.Entry, _ Claim) ([]leaseclient.Outcome, error) {
			close(sending)
			<-arrives
			return slices.Repeat([]leaseclient.Outcome{leaseclient.OutcomeConfirmed}, len(entries)), nil
		})
		b.coordinator(t, settles, bound/4)
		<-sending
		first.End(as[0], leaseclient.OutcomeConfirmed)
		draining, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if err := first.Drain(draining); err == nil {
			t.Error("the commit has left the log while its effect was under way")
		}
		c, _ := b.coordinator(t, &recorder{}, -1)
		second := b.acquire(t, "two")
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := c.Begin(ctx, second.Ref(), publishes("b1")); leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded {
			t.Errorf("a successor began while the effect was under way: %v", err)
		}
		close(arrives)
		begin(t, c, second, "b2")
	})
}

// TestCommitThatTheLogHasForgotten is accepted anew by the sidecar that still has it, or
// told as unknown when its lease is over.
func TestCommitThatTheLogHasForgotten(t *testing.T) {
	for name, over := range map[string]bool{"is accepted anew": false, "is told as unknown": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, r := new(tap).attach(t), &recorder{}
				var forgotten []string
				c, stop := runs(t, Options{
					Log: l, Clock: l.options.Clock, SweepInterval: -1, Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: r},
					Events: Events{Forgotten: func(cm leaseclient.Commit, _ leaseclient.Ref) { forgotten = append(forgotten, cm.ID) }},
				})
				defer stop()
				as := begin(t, c, l.lease(1), "a1")
				restore := l.server.Backup()
				as = append(as, begin(t, c, l.lease(1), "a2", "a3")...)
				restore()
				l.reconnect()
				if over {
					l.release(t, l.lease(1))
				}
				// The first attempt to have the commits accepted anew fails.
				var failed atomic.Bool
				l.fault = func(op string) (bool, bool) { return op == "begin" && !failed.Swap(true), false }
				want, sent := leaseclient.OutcomeConfirmed, []string{"a1", "a2", "a3"}
				if over {
					want, sent = leaseclient.OutcomeUnknown, sent[:1]
				}
				got := c.Abandon(as...).Wait(t.Context())
				if !slices.Equal(got, []leaseclient.Outcome{leaseclient.OutcomeConfirmed, want, want}) || !slices.Equal(r.settled(), sent) {
					t.Errorf("outcomes %v, sent %v", got, r.settled())
				}
				if over != slices.Equal(forgotten, []string{"a2", "a3"}) {
					t.Errorf("told of %v", forgotten)
				}
			})
		})
	}
}

// TestOutcomeThatTheLogHasForgotten: the entry is back, and nothing is sent for it.
func TestOutcomeThatTheLogHasForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, r := new(tap).attach(t), &recorder{}
		c, stop := l.sidecar(t, r, -1)
		defer stop()
		as, err := c.Begin(t.Context(), l.under(1), publishes("a1", "a2"))
		require.NoError(t, err)
		restore := l.server.Backup()
		c.End(as[0], leaseclient.OutcomeConfirmed)
		c.End(as[1], leaseclient.OutcomeCancelled)
		require.NoError(t, c.Drain(t.Context()))
		restore()
		clear(l.outcomes)
		l.reconnect()
		as, err = c.Begin(t.Context(), l.under(1), publishes("a3"))
		require.NoError(t, err)
		if got := r.settled(); len(got) > 0 || l.outcomes["a1"] != leaseclient.OutcomeConfirmed || l.outcomes["a2"] != leaseclient.OutcomeCancelled {
			t.Errorf("sent %v, outcomes %v", got, l.outcomes)
		}
		c.End(as[0], leaseclient.OutcomeConfirmed)
	})
}

// TestBeginLongAfterARestartOfTheStoreDoesNotWait is the first call that the restarted server gets.
func TestBeginLongAfterARestartOfTheStoreDoesNotWait(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		l := log.lease(1)
		log.server.Backup()()
		log.reconnect()
		start := time.Now()
		if begin(t, c, l, "a1"); time.Since(start) > 0 {
			t.Errorf("the Begin has waited for %v", time.Since(start))
		}
	})
}
