package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// requireSuccessorCommits has the next lease commit, and looks whether everything before it was ended in order,
// once, and has left nothing behind.
func (l *tap) requireSuccessorCommits(t *testing.T, c *Coordinator) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	as, err := c.Begin(ctx, l.under(2), publishes("next"))
	if leaseclient.CodeOf(err) == leaseclient.CodeUnavailable { // that was the call that failed
		as, err = c.Begin(ctx, l.under(2), publishes("next"))
	}
	require.NoError(t, err, "the next commit")
	c.End(as[0], leaseclient.OutcomeConfirmed)
	require.NoError(t, c.Drain(ctx))
	// Settlements that nobody waits for any more find that there is nothing left.
	advance(settleRetryMax)
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.finished, l.accepted) || l.left() > 0 {
		t.Errorf("accepted %v, ended %v, %d are left", l.accepted, l.finished, l.left())
	}
	if l.claimed() || len(c.queues) > 0 {
		t.Errorf("claimed: %v, and %d queues are left", l.claimed(), len(c.queues))
	}
}

// accepts has a lease accept four commits of two kinds, by a sidecar that ends then.
func (l *tap) accepts(t *testing.T) []*Accepted {
	t.Helper()
	commits := publishes("c1", "c2", "c3", "c4")
	commits[2].Kind = leaseclient.KindDocument
	c, stop := l.sidecar(t, nil, -1)
	defer stop()
	as, err := c.Begin(t.Context(), l.under(1), commits)
	require.NoError(t, err)
	return as
}

// finishes has accepted commits finished in one of the three ways, by a sidecar whose log and
// effector may fail.
func (l *tap) finishes(t *testing.T, e Replayer, way leaseclient.ClaimMode, fault func(op string) (fails, done bool)) {
	t.Helper()
	as := l.accepts(t)
	advance(DefaultBound)
	l.fault = fault
	sweep := time.Duration(-1)
	if way == leaseclient.ClaimSweep {
		l.lease(2)
		sweep = time.Second
	}
	c, stop := l.sidecar(t, e, sweep)
	switch way {
	case leaseclient.ClaimOwn:
		c.addOpen(len(as)) // as if it had accepted them itself
		c.Abandon(as...).Wait(t.Context())
	case leaseclient.ClaimSweep:
		leasetest.Eventually(t, "the commits are swept", func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			return len(l.finished) == len(as)
		})
	case leaseclient.ClaimBefore: // by the next commit
	}
	l.requireSuccessorCommits(t, c)
	stop()
}

// ways are the three ways in which commits are settled.
var ways = []leaseclient.ClaimMode{leaseclient.ClaimBefore, leaseclient.ClaimOwn, leaseclient.ClaimSweep}

// everyWay runs a test for each way.
func everyWay(t *testing.T, name string, f func(t *testing.T, l *tap, way leaseclient.ClaimMode)) {
	t.Helper()
	for _, way := range ways {
		t.Run(name+", "+string(way), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { f(t, new(tap).attach(t), way) })
		})
	}
}

// replayerFunc is an [Replayer].
type replayerFunc func(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error)

// Settle implements [Replayer].
func (f replayerFunc) Settle(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error) {
	return f(ctx, entries, claim)
}

// TestInvalidReplayerOutcomesAreNotTrusted has the first answer about two commits be wrong. What
// it says of those behind the mistake, refused, must not come true.
func TestInvalidReplayerOutcomesAreNotTrusted(t *testing.T) {
	const yes, no, unknown = leaseclient.OutcomeConfirmed, leaseclient.OutcomeRefused, leaseclient.OutcomeUnknown
	for name, first := range map[string]struct {
		outcomes []leaseclient.Outcome
		err      error
		asleep   time.Duration
	}{
		"nothing":    {},
		"too little": {outcomes: []leaseclient.Outcome{yes}},
		"too much":   {outcomes: []leaseclient.Outcome{no, no, no}},
		"unknown":    {outcomes: []leaseclient.Outcome{unknown, no}},
		"nonsense":   {outcomes: []leaseclient.Outcome{yes, "perhaps"}},
		"an error":   {outcomes: []leaseclient.Outcome{yes}, err: errors.New("down")},
		// The process stood still: others may have finished them meanwhile, and the next
		// effect must not be sent under this claim.
		"too late": {outcomes: []leaseclient.Outcome{no, no}, asleep: 10 * time.Second},
	} {
		everyWay(t, name, func(t *testing.T, l *tap, way leaseclient.ClaimMode) {
			calls, finished := 0, map[string]bool{"next": true}
			l.finishes(t, replayerFunc(func(_ context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error) {
				if claim.Late() {
					t.Errorf("asked for %s when the claim had run out", entries[0].ID)
				}
				answer, err := slices.Repeat([]leaseclient.Outcome{yes}, len(entries)), error(nil)
				if calls++; calls == 1 {
					advance(first.asleep)
					answer, err = first.outcomes, first.err
				}
				for i, o := range answer {
					finished[entries[min(i, len(entries)-1)].ID] = o == yes
				}
				return answer, err
			}), way, nil)
			for id, o := range l.outcomes {
				if o != yes || !finished[id] {
					t.Errorf("%s ended as %s, finished: %v", id, o, finished[id])
				}
			}
		})
	}
}

// TestSettlementSurvivesTheFailureOfEveryCall has one call after the other fail on its way to the log, or
// on the way back.
func TestSettlementSurvivesTheFailureOfEveryCall(t *testing.T) {
	for _, done := range []bool{false, true} {
		for _, way := range ways {
			for step, reached := int64(1), true; reached; step++ {
				var n atomic.Int64
				t.Run(fmt.Sprintf("%s, call %d, done %v", way, step, done), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						new(tap).attach(t).finishes(t, &recorder{}, way, func(string) (bool, bool) { return n.Add(1) == step, done })
					})
				})
				reached = n.Load() >= step
			}
		}
	}
}

// TestSettlementLeavesUnknownKindsToOthers: one that knows no documents finishes messages up to
// the first document, and nothing behind it.
func TestSettlementLeavesUnknownKindsToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := new(tap).attach(t)
		l.accepts(t)
		c, stop := runs(t, Options{Log: l, Clock: l.options.Clock, SweepInterval: time.Second, Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: &recorder{}}})
		ctx, cancel := context.WithTimeout(t.Context(), 2*DefaultBound)
		defer cancel()
		if err := c.SettleBefore(ctx, l.under(2)); !errors.Is(err, errNoReplayer) {
			t.Errorf("settled: %v", err)
		}
		stop()
		if !slices.Equal(l.finished, []string{"c1", "c2"}) || l.claimed() {
			t.Errorf("ended %v, claimed: %v", l.finished, l.claimed())
		}
		c, stop = l.sidecar(t, &recorder{}, -1)
		l.requireSuccessorCommits(t, c)
		stop()
	})
}

// advance lets the time of a bubble pass, which takes none.
func advance(d time.Duration) { <-time.After(d) }

// TestCancelledWaitLeaksNoState has everything wait that can, and then the caller go
// away or the whole sidecar end. Nothing slips past what it waited for, no claim keeps others
// waiting, and the next lease goes on in order.
func TestCancelledWaitLeaksNoState(t *testing.T) {
	type scene struct {
		log *tap
		c   *Coordinator
		// given is what the caller has to give back.
		given []*Accepted
		// storeDown has answers of the store get lost, and brokerDown has no commit finished.
		storeDown, brokerDown atomic.Bool
	}
	accept := func(t *testing.T, s *scene, id string) *Accepted {
		as := begin(t, s.c, s.log.lease(1), id)
		s.given = append(s.given, as...)
		return as[0]
	}
	begins := func(s *scene, token int) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := s.c.Begin(ctx, s.log.under(token), publishes(leaseclient.NewID("late")))
			return err
		}
	}
	for name, prepare := range map[string]func(t *testing.T, s *scene) (wait func(context.Context) error){
		"a commit behind abandoned ones": func(t *testing.T, s *scene) func(context.Context) error {
			s.brokerDown.Store(true)
			a, b := accept(t, s, "a"), accept(t, s, "b")
			s.c.Abandon(a)
			s.c.End(b, leaseclient.OutcomeUnknown) // which is the same
			return begins(s, 1)
		},
		"a commit behind those of an earlier lease": func(t *testing.T, s *scene) func(context.Context) error {
			s.brokerDown.Store(true)
			accept(t, s, "a")
			return begins(s, 2)
		},
		"a lease behind an earlier one": func(t *testing.T, s *scene) func(context.Context) error {
			accept(t, s, "a")
			advance(DefaultBound / 2)
			accept(t, s, "b") // which may still be on its way when a is finished
			return func(ctx context.Context) error { return s.c.SettleBefore(ctx, s.log.under(2)) }
		},
		"a commit without an answer": func(_ *testing.T, s *scene) func(context.Context) error {
			s.storeDown.Store(true)
			return begins(s, 1)
		},
		"a commit behind one without an answer": func(t *testing.T, s *scene) func(context.Context) error {
			s.storeDown.Store(true)
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			if err := begins(s, 1)(ctx); leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
				t.Errorf("begin: %v", err)
			}
			return begins(s, 1)
		},
		"the end, for a commit under way": func(t *testing.T, s *scene) func(context.Context) error {
			accept(t, s, "a")
			return s.c.Drain
		},
		"the end, for an ending": func(t *testing.T, s *scene) func(context.Context) error {
			a := accept(t, s, "a")
			s.storeDown.Store(true)
			s.c.End(a, leaseclient.OutcomeConfirmed)
			return s.c.Drain
		},
	} {
		for _, ends := range []string{"caller", "sidecar"} {
			t.Run(name+", the "+ends+" goes", func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := &scene{log: new(tap).attach(t)}
					s.log.fault = func(string) (bool, bool) { return s.storeDown.Load(), true }
					broker := &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) {
						if s.brokerDown.Load() {
							return "", errors.New("down")
						}
						return leaseclient.OutcomeConfirmed, nil
					}}
					var stop func()
					s.c, stop = s.log.sidecar(t, broker, -1)
					wait := prepare(t, s)
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					gone := make(chan struct{})
					time.AfterFunc(3*time.Second, func() {
						defer close(gone)
						if ends == "caller" {
							cancel()
							return
						}
						stop()
						if begins(s, 1)(ctx) == nil || s.c.SettleBefore(ctx, s.log.under(2)) == nil {
							t.Error("it goes on when it has ended")
						}
						if s.log.claimed() {
							t.Errorf("whoever comes next must wait until the claim runs out")
						}
					})
					if err := wait(ctx); err == nil {
						t.Error("it did not wait")
					}
					<-gone
					s.storeDown.Store(false)
					s.brokerDown.Store(false)
					if ends == "sidecar" {
						s.c, stop = s.log.sidecar(t, broker, -1)
					} else {
						for _, a := range s.given {
							s.c.End(a, leaseclient.OutcomeConfirmed)
						}
					}
					s.log.requireSuccessorCommits(t, s.c)
					stop()
				})
			})
		}
	}
}

// TestSettleBeforeCoversItsOwnLease: whoever is told of a lease reads what it is
// going to change, so the settlement that an earlier lease of this sidecar has asked for
// is not enough, and neither is one that was given up.
func TestSettleBeforeCoversItsOwnLease(t *testing.T) {
	t.Run("an earlier one's", func(t *testing.T) {
		log, r := &tap{}, &recorder{}
		tapped(t, log, r, func(t *testing.T, c *Coordinator) {
			// The settlement for the first lease stands still while that lease writes and the second one begins.
			goOn := make(chan struct{})
			log.fault = func(op string) (bool, bool) {
				if op == "claim" {
					<-goOn
				}
				return false, false
			}
			done := make(chan error, 2)
			go func() { done <- c.SettleBefore(t.Context(), log.under(1)) }()
			synctest.Wait()
			begin(t, c, log.lease(1), "left")
			go func() { done <- c.SettleBefore(t.Context(), log.under(2)) }()
			synctest.Wait()
			close(goOn)
			if err := errors.Join(<-done, <-done); err != nil || !slices.Equal(r.settled(), []string{"left"}) {
				t.Errorf("settled %v: %v", r.settled(), err)
			}
		})
	})
	t.Run("given up", func(t *testing.T) {
		log := &tap{}
		tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
			var claims atomic.Int64
			// The settlement is being given up, since nobody waits for it, when the next
			// lease comes.
			givingUp, goOn := make(chan struct{}), make(chan struct{})
			unclaim := sync.OnceFunc(func() { close(givingUp); <-goOn })
			log.fault = func(op string) (bool, bool) {
				if op == "claim" {
					claims.Add(1)
				} else {
					unclaim()
				}
				return true, false
			}
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			if err := c.SettleBefore(ctx, log.under(2)); err == nil {
				t.Fatal("settled without a store")
			}
			<-givingUp
			second := make(chan error, 1)
			ctx, cancel = context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			go func() { second <- c.SettleBefore(ctx, log.under(2)) }()
			synctest.Wait()
			before := claims.Load()
			close(goOn)
			if err := <-second; err == nil || claims.Load() == before {
				t.Errorf("settled without a store: %v after %d more questions", err, claims.Load()-before)
			}
		})
	})
}

func TestReplayerStopsAMarginBeforeTheEndOfItsClaim(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		first := true
		c, _ := b.coordinator(t, replayerFunc(func(ctx context.Context, _ []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error) {
			if first {
				first = false
				advance(b.options.ClaimTime - 499*time.Millisecond)
				if !claim.Late() || ctx.Err() == nil {
					t.Errorf("inside the margin the claim is late: %v, and the context has ended: %v", claim.Late(), ctx.Err())
				}
			}
			return []leaseclient.Outcome{leaseclient.OutcomeConfirmed}, nil
		}), -1)
		if got := c.Abandon(begin(t, c, b.acquire(t, "one"), "c1")...).Wait(t.Context()); got[0] != leaseclient.OutcomeConfirmed {
			t.Errorf("outcome %v", got)
		}
	})
}
