package fence

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// TestEndingsLeaveWhileOthersBegin has callers write without a pause. In the earlier format no Begin takes
// endings along, and with one processor the next Begin is always there before whoever sends them.
func TestEndingsLeaveWhileOthersBegin(t *testing.T) {
	for format := 1; format <= 2; format++ {
		t.Run(fmt.Sprint("format=", format), func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
			b := newBenchIn(t, format, bound)
			c, _ := b.coordinator(t, &recorder{}, -1)
			l := b.acquire(t, "one")
			working, rest := context.WithCancel(t.Context())
			var callers sync.WaitGroup
			var written atomic.Int64
			for i := range 4 {
				callers.Go(func() {
					for n := 0; working.Err() == nil; n++ {
						commits := publishesOnce(fmt.Sprintf("c%d.%d", i, n))
						as, err := c.Begin(t.Context(), l.Ref(), commits)
						if err != nil {
							t.Errorf("begin: %v", err)
							return
						}
						c.End(as[0], leaseclient.OutcomeConfirmed)
						written.Add(1)
					}
				})
			}
			most := 0
			for range 40 {
				retry.Sleep(t.Context(), 50*time.Millisecond)
				left, err := b.store.LoggedOf(t.Context(), l.LockKey)
				if err != nil {
					t.Fatal(err)
				}
				most = max(most, left.Total)
			}
			rest()
			callers.Wait()
			t.Logf("%d commits, and at most %d of them were in the log", written.Load(), most)
			if most > 200 {
				t.Error("their endings have not reached the store")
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

// Settle implements [Effector].
func (b *arrivals) Settle(_ context.Context, entries []leaseclient.Entry, claim Claim) (out []leaseclient.Outcome, err error) {
	for _, e := range entries {
		if !b.add(e.ID, e.Token, claim.Late) {
			return out, ErrClaimLate
		}
		out = append(out, leaseclient.OutcomeConfirmed)
	}
	return out, nil
}

// life is what one sidecar has done, by commit id: how many times its effect may have arrived.
type life struct {
	mu          sync.Mutex
	least, most map[string]int
}

// expect notes what must have become of commits.
func (l *life) expect(least, most int, commits ...leaseclient.Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cm := range commits {
		l.least[cm.ID], l.most[cm.ID] = least, most
	}
}

// many is more often than anything arrives.
const many = 100

// TestEveryCommitArrivesAndNoFinishedOneAgain has sidecars write one after the other, under one lease
// or the next one, while answers of the store get lost and requests reach it late. Some sidecars die at
// their work. Whatever is finished and was told to the store is sent by nobody else. Namespaces of the
// earlier format are upgraded on the way.
func TestEveryCommitArrivesAndNoFinishedOneAgain(t *testing.T) {
	for seed := range uint64(3) {
		format := 2 - int(seed%3/2)
		t.Run(fmt.Sprintf("seed=%d, format=%d", seed, format), func(t *testing.T) {
			t.Parallel()
			const bound = time.Second
			b := newBenchIn(t, format, bound)
			broker := &arrivals{number: make(map[string]int)}
			random := rand.New(rand.NewPCG(seed, 3))
			var guard sync.Mutex
			below := func(n int) int { guard.Lock(); defer guard.Unlock(); return random.IntN(n) }
			sidecar := func() (*Coordinator, func()) {
				return runs(t, Options{Log: b.store, Bound: bound, SweepInterval: -1, Effectors: map[leaseclient.Kind]Effector{leaseclient.KindPublish: broker}})
			}
			l := b.acquire(t, "one")
			all := &life{least: make(map[string]int), most: make(map[string]int)}
			accepted, faults := 0, 0
			for number := range 4 {
				began := time.Now()
				c, stop := sidecar()
				working, rest := context.WithCancel(t.Context())
				var trouble, callers sync.WaitGroup
				trouble.Go(func() {
					for retry.Sleep(working, time.Duration(20+below(300))*time.Millisecond) {
						faults++
						// A fault is short: it must not meet every attempt of somebody who pauses between them.
						if below(2) == 0 {
							b.link.DeliverLate(c.name+":", time.Duration(below(600))*time.Millisecond)
							retry.Sleep(working, 20*time.Millisecond)
							b.link.Punctual()
							continue
						}
						b.link.LoseAnswers(true)
						retry.Sleep(working, 5*time.Millisecond)
						b.link.LoseAnswers(false)
					}
				})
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
						for n := 0; time.Since(began) < time.Second; n++ {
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
				if dies {
					retry.Sleep(t.Context(), time.Duration(below(400))*time.Millisecond)
					stop()
				}
				callers.Wait()
				rest()
				trouble.Wait()
				if !dies {
					if err := c.Drain(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				stop()
				if below(2) == 0 {
					b.release(t, l)
					l = b.acquire(t, "one")
				} else {
					b.renew(t, l)
				}
				b.connect(t)
			}
			c, stop := sidecar()
			defer stop()
			if err := c.SettleBefore(t.Context(), l.Ref()); err != nil {
				t.Fatal(err)
			}
			c.End(begin(t, c, l, "last")[0], leaseclient.OutcomeConfirmed)
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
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
			t.Logf("%d commits accepted, %d faults", accepted, faults)
			if accepted < 500 || faults < 10 {
				t.Error("that is too few to show anything")
			}
		})
	}
}

// TestEndingThatMustWaitIsNotForgotten: another writer of the lease has claimed the log, and dies. A
// commit that was finished meanwhile stays in the log until the claim has run out, and whoever
// settles the log then must not send it again: neither the process that has finished it, nor the next one.
func TestEndingThatMustWaitIsNotForgotten(t *testing.T) {
	for _, ends := range []bool{false, true} {
		t.Run(map[bool]string{false: "it goes on", true: "it ends"}[ends], func(t *testing.T) {
			b := newBench(t)
			r := &recorder{}
			c, stop := b.coordinator(t, r, -1)
			l := b.acquire(t, "one")
			c.End(begin(t, c, l, "a1")[0], leaseclient.OutcomeConfirmed)
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			finished := begin(t, c, l, "a2")[0]
			// The other one has asked before, and has waited for what was there then.
			if _, err := b.store.Begin(t.Context(), leaseclient.BeginRequest{
				Ref: l.Ref(), Deadline: time.Now().Add(5 * time.Second), Commits: publishes("b1"), Writer: "other", Attempt: "other:1", Settled: 1,
			}); err != nil {
				t.Fatal(err)
			}
			leasetest.Eventually(t, "the log is claimed", func() bool {
				got, err := b.store.Claim(t.Context(), leaseclient.ClaimRequest{
					LockKey: l.LockKey, Mode: leaseclient.ClaimBefore, Token: l.Token, Writer: "other", Claimer: "dead", Deadline: time.Now().Add(5 * time.Second),
				})
				return err == nil && len(got.Entries) == 2
			})
			c.End(finished, leaseclient.OutcomeConfirmed)
			if ends {
				if err := c.Drain(t.Context()); err != nil {
					t.Fatal(err)
				}
				stop()
				c, _ = b.coordinator(t, r, -1)
			}
			c.End(begin(t, c, l, "a3")[0], leaseclient.OutcomeConfirmed)
			if got := r.settled(); !slices.Equal(got, []string{"b1"}) {
				t.Errorf("sent %v, and only b1 was not finished", got)
			}
		})
	}
}

// TestCancelledCommitStaysCancelled: the answer to a Begin is lost, and a copy of the request reaches the
// store when the commits have been cancelled. Cancelled ids are free, so the store accepts them anew.
func TestCancelledCommitStaysCancelled(t *testing.T) {
	for _, ids := range [][]string{{"a1"}, {"a1", "a2"}} {
		t.Run(fmt.Sprint(len(ids)), func(t *testing.T) {
			b := newBench(t)
			c, _ := b.coordinator(t, &recorder{}, -1)
			l := b.acquire(t, "one")
			c.End(begin(t, c, l, "before")[0], leaseclient.OutcomeConfirmed)
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			late := b.link.DeliverLate(c.name+":", bound/2)
			commits := publishesOnce(ids...)
			as, err := c.Begin(t.Context(), l.Ref(), commits)
			if err != nil {
				t.Fatal(err)
			}
			for _, a := range as {
				c.End(a, leaseclient.OutcomeCancelled)
			}
			if answer, heard := <-late.Answer(); !heard {
				t.Fatalf("the late request had no answer: %q", answer)
			}
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			left, err := b.store.LoggedOf(t.Context(), l.LockKey)
			if err != nil || left.Total > 0 {
				t.Errorf("%d commits are in the log, and others will send them: %v, %+v", left.Total, err, left.Entries)
			}
		})
	}
}

// TestSettlementTakesNoMoreThanItAsksFor: commits that were accepted together are handed out in portions, as
// others are. All at once would outlast the claim, and what is under way then is sent a second time.
func TestSettlementTakesNoMoreThanItAsksFor(t *testing.T) {
	b := newBench(t)
	dead, stop := b.coordinator(t, &recorder{}, -1)
	l := b.acquire(t, "one")
	var ids []string
	for i := range valkeystore.MaxBatch {
		ids = append(ids, fmt.Sprint("a", i))
	}
	commits := publishesOnce(ids...)
	if _, err := dead.Begin(t.Context(), l.Ref(), commits); err != nil {
		t.Fatal(err)
	}
	stop()
	b.release(t, l)
	var sent []string
	c, _ := b.coordinator(t, effectorFunc(func(ctx context.Context, entries []leaseclient.Entry, claim Claim) (out []leaseclient.Outcome, err error) {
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
	if err := c.SettleBefore(t.Context(), l.Ref()); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(sent, ids) {
		t.Errorf("%d effects were sent for %d commits", len(sent), len(ids))
	}
}
