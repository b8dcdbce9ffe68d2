package fence

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// noPiggybackLog is a log whose Begins take no endings along.
type noPiggybackLog struct{ leaseclient.CommitLog }

func (l noPiggybackLog) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	r.Endings = nil
	return l.CommitLog.Begin(ctx, r)
}

// TestOutcomesAreSentDuringConcurrentBegins has callers write without a pause. In the first run no Begin takes
// endings along, and with one processor the next Begin is always there before whoever sends them.
func TestOutcomesAreSentDuringConcurrentBegins(t *testing.T) {
	for format := 1; format <= 2; format++ {
		t.Run(fmt.Sprint("format=", format), func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
			b := realFixture(t, format)
			c, _ := b.coordinator(t, &recorder{}, -1)
			if format == 1 {
				c.opts.Log = noPiggybackLog{c.opts.Log}
			}
			l := b.acquire(t, "one")
			var callers sync.WaitGroup
			var most [4]int
			for i := range 4 {
				callers.Go(func() {
					for n := range 120 {
						commits := publishesOnce(fmt.Sprintf("c%d.%d", i, n))
						as, err := c.Begin(t.Context(), l.Ref(), commits)
						if err != nil {
							t.Errorf("begin: %v", err)
							return
						}
						c.End(as[0], leaseclient.OutcomeConfirmed)
						if n%30 == 29 {
							left, err := b.store.LoggedOf(t.Context(), l.LockKey)
							if err != nil {
								t.Error(err)
								return
							}
							most[i] = max(most[i], left.Total)
						}
					}
				})
			}
			callers.Wait()
			if n := slices.Max(most[:]); n > 200 {
				t.Errorf("the endings of %d commits have not reached the store", n)
			}
		})
	}
}

// arrivals is what a broker has got: the commits in their order, each with its token.
type arrivals struct {
	mu     sync.Mutex
	order  []arrival
	number map[string]int
}

// arrival is one effect.
type arrival struct {
	id    string
	token uint64
}

// add notes an effect, unless it is too late to send it.
func (b *arrivals) add(id string, token uint64, late func() bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if late() {
		return false
	}
	b.order = append(b.order, arrival{id, token})
	b.number[id]++
	return true
}

// Settle implements [Replayer].
func (b *arrivals) Settle(_ context.Context, entries []leaseclient.Entry, claim Claim) (out []leaseclient.Outcome, err error) {
	for _, e := range entries {
		if !b.add(e.ID, e.Token, claim.Late) {
			return out, ErrClaimLate
		}
		out = append(out, leaseclient.OutcomeConfirmed)
	}
	return out, nil
}

// expectedArrivals is what one sidecar has done, by commit id: how many times its effect may have arrived.
type expectedArrivals struct {
	mu          sync.Mutex
	least, most map[string]int
}

// expect notes what must have become of commits.
func (l *expectedArrivals) expect(least, most int, commits ...leaseclient.Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cm := range commits {
		l.least[cm.ID], l.most[cm.ID] = least, most
	}
}

// many is more often than anything arrives.
const many = 100

// TestAllCommitsArriveAndFinishedOnesAreNotReplayed has sidecars write one after the other, under one lease
// or the next one, while answers of the store get lost and requests reach it late. Some sidecars die at
// their work. Whatever is finished and was told to the store is sent by nobody else. Namespaces of the
// earlier format are upgraded on the way.
func TestAllCommitsArriveAndFinishedOnesAreNotReplayed(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		format := 2 - int(seed%3/2)
		t.Run(fmt.Sprintf("seed=%d, format=%d", seed, format), func(t *testing.T) {
			t.Parallel()
			b := realFixture(t, format)
			broker := &arrivals{number: make(map[string]int)}
			random := rand.New(rand.NewPCG(seed, 3))
			var guard sync.Mutex
			below := func(n int) int { guard.Lock(); defer guard.Unlock(); return random.IntN(n) }
			sidecar := func() (*Coordinator, func()) {
				return runs(t, Options{Log: b.store, Bound: bound, SweepInterval: -1, Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: broker}})
			}
			l := b.acquire(t, "one")
			all := &expectedArrivals{least: make(map[string]int), most: make(map[string]int)}
			accepted := 0
			for number := range 4 {
				c, stop := sidecar()
				var trouble, callers sync.WaitGroup
				if number == 1 {
					trouble.Go(func() {
						if _, err := b.store.Upgrade(t.Context(), false); err != nil {
							t.Logf("the upgrade was interrupted: %v", err)
						}
					})
				}
				dies := below(3) == 0
				for i := range 6 {
					callers.Go(func() {
						for n := range 12 {
							// The first caller makes the faults, each of which meets one request.
							switch {
							case i > 0:
							case dies && n == 7:
								stop()
							case n%6 == 2:
								b.link.FailAt(1+below(3), true)
							case n%6 == 5:
								b.link.DeliverLate(c.name+":", time.Duration(below(600))*time.Millisecond)
							}
							retry.Sleep(t.Context(), time.Duration(below(10))*time.Millisecond)
							var ids []string
							for k := range 1 + below(9) {
								ids = append(ids, fmt.Sprintf("%d.%d.%d.%d", number, i, n, k))
							}
							commits := publishesOnce(ids...)
							as, err := c.Begin(t.Context(), l.Ref(), commits)
							switch code := leaseclient.CodeOf(err); {
							case code == leaseclient.CodeOutcomeUnknown:
								// A sidecar that ends does not wait until it may withdraw them.
								all.expect(0, many, commits...)
								continue
							case err != nil:
								all.expect(0, 0, commits...)
								continue
							}
							guard.Lock()
							accepted += len(as)
							guard.Unlock()
							for _, a := range as {
								often := 1
								if dies {
									often = many
								}
								switch what := below(40); {
								case what == 0:
									all.expect(1, many, a.Commit)
									c.Abandon(a)
								case what == 1:
									all.expect(0, often-1, a.Commit)
									c.End(a, leaseclient.OutcomeCancelled)
								case !broker.add(a.Commit.ID, l.Token, a.Late) || what == 2:
									all.expect(1, many, a.Commit)
									c.Abandon(a)
								default:
									all.expect(1, often, a.Commit)
									c.End(a, leaseclient.OutcomeConfirmed)
								}
							}
						}
					})
				}
				callers.Wait()
				b.link.CancelLateDelivery()
				b.link.FailAt(0, false)
				trouble.Wait()
				if !dies {
					require.NoError(t, c.Drain(t.Context()))
				}
				stop()
				b.connect(t)
				if below(2) == 0 {
					b.release(t, l)
					l = b.acquire(t, "one")
				} else {
					b.renew(t, l)
				}
			}
			c, stop := sidecar()
			defer stop()
			require.NoError(t, c.SettleBefore(t.Context(), l.Ref()))
			c.End(begin(t, c, l, "last")[0], leaseclient.OutcomeConfirmed)
			require.NoError(t, c.Drain(t.Context()))
			if left, err := b.store.LoggedOf(t.Context(), l.LockKey); err != nil || left.Total > 0 {
				t.Errorf("%d commits are left: %v", left.Total, err)
			}
			for id, least := range all.least {
				if n := broker.number[id]; n < least || n > all.most[id] {
					t.Errorf("%s has arrived %d times, want %d to %d", id, n, least, all.most[id])
				}
			}
			last := arrival{}
			for _, a := range broker.order {
				if a.token < last.token {
					t.Errorf("%s of token %d has arrived behind %s of token %d", a.id, a.token, last.id, last.token)
				}
				last = a
			}
			if lost := len(b.link.DroppedReplies()); accepted < 200 || lost == 0 {
				t.Errorf("%d accepted commits and %d lost answers are too few to show anything", accepted, lost)
			}
		})
	}
}

// TestOutcomeThatMustWaitIsNotForgotten: another writer of the lease has claimed the log, and dies. A
// commit that was finished meanwhile stays in the log until the claim has run out, and whoever
// settles the log then must not send it again: neither the process that has finished it, nor the next one.
func TestOutcomeThatMustWaitIsNotForgotten(t *testing.T) {
	for _, ends := range []bool{false, true} {
		t.Run(map[bool]string{false: "it goes on", true: "it ends"}[ends], func(t *testing.T) {
			virtual(t, func(t *testing.T, b *fixture) {
				r := &recorder{}
				c, stop := b.coordinator(t, r, -1)
				l := b.acquire(t, "one")
				c.End(begin(t, c, l, "a1")[0], leaseclient.OutcomeConfirmed)
				require.NoError(t, c.Drain(t.Context()))
				finished := begin(t, c, l, "a2")[0]
				// The other one has asked before, and has waited for what was there then.
				_, err := b.store.Begin(t.Context(), leaseclient.BeginRequest{
					Ref: l.Ref(), Deadline: time.Now().Add(5 * time.Second), Commits: publishes("b1"), Writer: "other", Attempt: "other:1", Settled: 1,
				})
				require.NoError(t, err)
				leasetest.Eventually(t, "the log is claimed", func() bool {
					got, err := b.store.Claim(t.Context(), leaseclient.ClaimRequest{
						LockKey: l.LockKey, Mode: leaseclient.ClaimBefore, Token: l.Token, Writer: "other", Claimer: "dead", Deadline: time.Now().Add(5 * time.Second),
					})
					return err == nil && len(got.Entries) == 2
				})
				c.End(finished, leaseclient.OutcomeConfirmed)
				if ends {
					require.NoError(t, c.Drain(t.Context()))
					stop()
					c, _ = b.coordinator(t, r, -1)
				}
				c.End(begin(t, c, l, "a3")[0], leaseclient.OutcomeConfirmed)
				if got := r.settled(); !slices.Equal(got, []string{"b1"}) {
					t.Errorf("sent %v, and only b1 was not finished", got)
				}
			})
		})
	}
}

// TestCancelledCommitStaysCancelled: the answer to a Begin is lost, and a copy of the request reaches the
// store when the commits have been cancelled. Cancelled ids are free, so the store accepts them anew.
func TestCancelledCommitStaysCancelled(t *testing.T) {
	for _, ids := range [][]string{{"a1"}, {"a1", "a2"}} {
		t.Run(fmt.Sprint(len(ids)), func(t *testing.T) {
			virtual(t, func(t *testing.T, b *fixture) {
				c, _ := b.coordinator(t, &recorder{}, -1)
				l := b.acquire(t, "one")
				c.End(begin(t, c, l, "before")[0], leaseclient.OutcomeConfirmed)
				require.NoError(t, c.Drain(t.Context()))
				late := b.link.DeliverLate(c.name+":", bound/2)
				commits := publishesOnce(ids...)
				as, err := c.Begin(t.Context(), l.Ref(), commits)
				require.NoError(t, err)
				for _, a := range as {
					c.End(a, leaseclient.OutcomeCancelled)
				}
				if answer, heard := <-late.Reply(); !heard {
					t.Fatalf("the late request had no answer: %q", answer)
				}
				ctx, cancel := context.WithTimeout(t.Context(), bound)
				defer cancel()
				require.NoError(t, c.Drain(ctx))
				left, err := b.store.LoggedOf(t.Context(), l.LockKey)
				if err != nil || left.Total > 0 {
					t.Errorf("%d commits are in the log, and others will send them: %v, %+v", left.Total, err, left.Entries)
				}
			})
		})
	}
}

// TestSettlementTakesNoMoreThanItAsksFor: commits that were accepted together are handed out in portions, as
// others are. All at once would outlast the claim, and what is under way then is sent a second time.
func TestSettlementTakesNoMoreThanItAsksFor(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		var ids []string
		for i := range valkeystore.MaxBatch {
			ids = append(ids, fmt.Sprint("a", i))
		}
		commits := publishesOnce(ids...)
		_, err := dead.Begin(t.Context(), l.Ref(), commits)
		require.NoError(t, err)
		stop()
		b.release(t, l)
		var sent []string
		c, _ := b.coordinator(t, replayerFunc(func(ctx context.Context, entries []leaseclient.Entry, claim Claim) (out []leaseclient.Outcome, err error) {
			for _, e := range entries {
				if claim.Late() {
					return out, ErrClaimLate
				}
				sent = append(sent, e.ID)
				if !retry.Sleep(ctx, 12*time.Millisecond) {
					return out, ctx.Err() // the answer has not come
				}
				out = append(out, leaseclient.OutcomeConfirmed)
			}
			return out, nil
		}), -1)
		l = b.acquire(t, "two")
		require.NoError(t, c.SettleBefore(t.Context(), l.Ref()))
		if !slices.Equal(sent, ids) {
			t.Errorf("%d effects were sent for %d commits", len(sent), len(ids))
		}
	})
}

func TestOutcomeCarriesItsAttemptID(t *testing.T) {
	var attempts []string
	log := &tap{}
	log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
		attempts = append(attempts, r.Attempt)
		return nil
	}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		for range 2 {
			as, err := c.Begin(t.Context(), log.under(1), publishes("c1"))
			require.NoError(t, err)
			c.End(as[0], leaseclient.OutcomeCancelled)
			if synctest.Wait(); c.Open() != 0 {
				t.Error("a commit with a receipt waits for copies of its Begin")
			}
		}
		log.mu.Lock()
		defer log.mu.Unlock()
		if len(log.ended) != 2 || attempts[0] == attempts[1] || log.ended[0].Attempt != attempts[0] || log.ended[1].Attempt != attempts[1] {
			t.Errorf("attempts %v ended as %+v", attempts, log.ended)
		}
	})
}

func TestCorruptLockDoesNotHoldUpTheOutcomesOfOthers(t *testing.T) {
	log := &tap{}
	var good leaseclient.Lease
	log.end = func(key string) error {
		if key != good.LockKey {
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "end"}
		}
		return nil
	}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		good = log.lease(1)
		for _, key := range []string{"bad1", "bad2", "bad3", "bad4", "bad5", "bad6"} {
			as, err := c.Begin(t.Context(), new(log.acquireOn(t, key, "one")).Ref(), publishes("c"))
			require.NoError(t, err)
			c.End(as[0], leaseclient.OutcomeConfirmed)
		}
		synctest.Wait()
		start := time.Now()
		as, err := c.Begin(t.Context(), good.Ref(), publishes("c"))
		require.NoError(t, err)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		synctest.Wait()
		if len(log.ended) != 1 || time.Since(start) != 0 {
			t.Errorf("%d ended after %v", len(log.ended), time.Since(start))
		}
	})
}

// TestInvalidOutcomeIsNotRetried: it would keep every later one of its lock waiting. The
// commit stays in the log, where it is settled.
func TestInvalidOutcomeIsNotRetried(t *testing.T) {
	asked := 0
	log := &tap{end: func(string) error {
		if asked++; asked == 1 {
			return &leaseclient.InvalidError{Field: "endings", Reason: "malformed"}
		}
		return nil
	}}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		for _, id := range []string{"malformed", "sound"} {
			as, err := c.Begin(t.Context(), log.under(1), publishes(id))
			require.NoError(t, err)
			c.End(as[0], leaseclient.OutcomeConfirmed)
			require.NoError(t, c.Drain(t.Context()))
		}
		if asked != 2 || len(log.ended) != 1 || log.ended[0].ID != "sound" {
			t.Errorf("asked %d times, ended %+v", asked, log.ended)
		}
	})
}
