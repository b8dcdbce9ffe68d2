package fence

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

func TestWithdrawalWaitsUntilTheStoreCannotAcceptAnyMore(t *testing.T) {
	var deadlines []time.Time
	lost := true
	log := &tap{}
	log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
		deadlines = append(deadlines, r.Deadline)
		if lost {
			return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
		}
		return nil
	}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Begin(ctx, log.under(1), publishes("c1")); leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("begin: %v", err)
		}
		for _, d := range deadlines {
			if d.Sub(start) != time.Second {
				t.Errorf("the store may accept it for %v, the caller had a second", d.Sub(start))
			}
		}
		deadlines, start = nil, time.Now()
		if _, err := c.Begin(t.Context(), log.under(1), publishes("c2")); leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("begin: %v", err)
		}
		for _, d := range deadlines {
			if d.Sub(start) > DefaultBound {
				t.Errorf("the store may accept it for %v, past the arrival bound", d.Sub(start))
			}
		}
		given := time.Now()
		lost = false
		_, err := c.Begin(t.Context(), log.under(1), publishes("c3"))
		require.NoError(t, err, "begin")
		log.mu.Lock()
		defer log.mu.Unlock()
		if len(log.endsAt) != 2 || log.endsAt[1].Sub(start) < DefaultBound || given.Sub(start) > DefaultBound+beginRetryMax {
			t.Errorf("withdrawn after %v, the answer came after %v; want the withdrawal past %v", log.endsAt, given.Sub(start), DefaultBound)
		}
		if id := log.ended[1].ID; id != "c2" || log.ended[1].Attempt == "" {
			t.Errorf("withdrew %+v", log.ended[1])
		}
	})
}

func TestBeginDoesNotJoinAnAttemptInFlight(t *testing.T) {
	asked := 0
	log := &tap{}
	log.begin = func(context.Context, leaseclient.BeginRequest) error {
		asked++
		return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin", Err: &leaseclient.InFlightError{}}
	}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		_, err := c.Begin(t.Context(), log.under(1), publishes("c1"))
		if _, ok := errors.AsType[*leaseclient.InFlightError](err); !ok || asked != 1 {
			t.Errorf("asked %d times: %v", asked, err)
		}
		synctest.Wait()
		if len(log.ended) != 0 {
			t.Errorf("withdrew what belongs to another attempt: %+v", log.ended)
		}
	})
}

// TestBeginThatComesLateIsSentAgain: the store takes each attempt for a short while only, and the
// caller has more time than that.
func TestBeginThatComesLateIsSentAgain(t *testing.T) {
	var slow atomic.Bool
	slow.Store(true)
	log := &tap{}
	log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
		if slow.Load() {
			advance(time.Until(r.Deadline) + time.Millisecond)
			return &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"}
		}
		return nil
	}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		time.AfterFunc(DefaultBound, func() { slow.Store(false) })
		_, err := c.Begin(t.Context(), log.under(1), publishes("c1"))
		assert.NoError(t, err, "with time left")
		slow.Store(true)
		start := time.Now()
		if _, err := c.Begin(t.Context(), log.under(1), publishes("c2")); leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded || time.Since(start) > DefaultBeginTimeout+time.Second {
			t.Errorf("without: %v after %v", err, time.Since(start))
		}
	})
}

// dropReplies lets the link swallow answers from now on: those to requests, not
// those to a first greeting.
func (b *fixture) dropReplies(t *testing.T, c *Coordinator, l leaseclient.Lease) {
	t.Helper()
	c.End(begin(t, c, l, "c0")[0], leaseclient.OutcomeConfirmed)
	require.NoError(t, c.Drain(t.Context()))
	b.link.DropRepliesTo(c.name + ":")
}

func TestLostBeginReplyIsResolvedByCommitIDs(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		b.dropReplies(t, c, l)
		go func() {
			<-b.link.DroppedReplies()
			b.link.DropReplies(false)
		}()
		as := begin(t, c, l, "c1")
		if n := b.open(t, l, "c1"); n != 1 {
			t.Fatalf("%d entries", n)
		}
		if as[0].Remaining() > bound {
			t.Errorf("remaining %v", as[0].Remaining())
		}
		c.End(as[0], leaseclient.OutcomeConfirmed)
	})
}

func TestUnknownBeginIsWithdrawnBeforeAnythingElse(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		r := &recorder{}
		c, _ := b.coordinator(t, r, -1)
		l := b.acquire(t, "one")
		b.dropReplies(t, c, l)
		ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
		defer cancel()
		_, err := c.Begin(ctx, l.Ref(), publishes("c1"))
		if leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("begin: %v", err)
		}
		b.link.DropReplies(false)
		as := begin(t, c, l, "c2")
		if n := b.open(t, l, "c1"); n != 0 {
			t.Error("the withdrawn commit is still in the log after a later one began")
		}
		c.End(as[0], leaseclient.OutcomeConfirmed)
		if got := r.settled(); len(got) != 0 {
			t.Errorf("settled %v", got)
		}
	})
}

func TestUnknownBeginIsRetriedOnlyWithinArrivalBound(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		b.dropReplies(t, c, l)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := c.Begin(ctx, l.Ref(), publishes("c1"))
		if leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown || ctx.Err() != nil {
			t.Fatalf("begin: %v", err)
		}
		b.link.DropReplies(false)
		begin(t, c, l, "c2")
	})
}

// TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure: the answer to a first request was lost, so
// whatever refusal comes for the second, the first may still be accepted. Only a lease
// that is over is over for both.
func TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure(t *testing.T) {
	refusal := func(code leaseclient.Code, why error) error {
		return &leaseclient.Error{Code: code, Op: "begin", Err: why}
	}
	for name, second := range map[string]error{
		"full": refusal(leaseclient.CodeRateLimited, &leaseclient.LogFullError{}), "not there": refusal(leaseclient.CodeUnavailable, nil),
		"too late": refusal(leaseclient.CodeDeadlineExceeded, nil), "in flight": refusal(leaseclient.CodeOutcomeUnknown, &leaseclient.InFlightError{}),
		"unsettled": refusal(leaseclient.CodeUnavailable, &leaseclient.UnsettledError{}), "conflict": refusal(leaseclient.CodeIdempotencyConflict, nil),
		"lost": refusal(leaseclient.CodeLost, nil),
	} {
		t.Run(name, func(t *testing.T) {
			asked := 0
			log := &tap{fault: func(op string) (bool, bool) { return op == "claim", false }}
			log.begin = func(context.Context, leaseclient.BeginRequest) error {
				if asked++; asked == 1 {
					return refusal(leaseclient.CodeOutcomeUnknown, nil)
				}
				return second
			}
			tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				_, err := c.Begin(ctx, log.under(1), publishes("c1"))
				if name == "lost" {
					if leaseclient.CodeOf(err) != leaseclient.CodeLost {
						t.Errorf("told %v", err)
					}
					return
				}
				if leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown || isInFlight(err) || name != "unsettled" && ctx.Err() != nil {
					t.Errorf("told %v", err)
				}
				advance(time.Minute)
				synctest.Wait()
				if len(log.ended) != 1 || log.ended[0].Outcome != leaseclient.OutcomeCancelled {
					t.Errorf("withdrawn: %v", log.ended)
				}
			})
		})
	}
}

func TestBeginCountsTheTimeToSendFromItsRequest(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := runs(t, Options{Log: slowReplies{b.store}, Clock: b.options.Clock, Bound: bound, SweepInterval: -1})
		if a := begin(t, c, b.acquire(t, "one"), "c1")[0]; !a.Late() {
			t.Errorf("%v are left after not_after", a.Remaining())
		}
	})
}

// slowReplies holds the answer to a Begin for the arrival bound.
type slowReplies struct{ leaseclient.CommitLog }

func (s slowReplies) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	defer advance(bound)
	return s.CommitLog.Begin(ctx, r)
}

// TestWithdrawalOfACancelledBeginWaitsAndHoldsLaterCommits has the caller give up long before the deadline
// of its request. Until that deadline the store may still accept the request.
func TestWithdrawalOfACancelledBeginWaitsAndHoldsLaterCommits(t *testing.T) {
	log := &tap{}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var deadline time.Time
		log.begin = func(_ context.Context, r leaseclient.BeginRequest) error {
			if r.Commits[0].ID != "c1" {
				return nil
			}
			deadline = r.Deadline
			cancel()
			return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
		}
		if _, err := c.Begin(ctx, log.under(1), publishes("c1")); leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("begin: %v", err)
		}
		begin(t, c, log.lease(1), "c2")
		log.mu.Lock()
		defer log.mu.Unlock()
		if len(log.endsAt) != 1 || log.endsAt[0].Before(deadline) {
			t.Errorf("withdrawals before the next commit: %v, want one at %v or later", log.endsAt, deadline)
		}
	})
}

// TestBeginWaitsForSettlementNoLongerThanItsDeadline has a predecessor leave a commit, which a settler may
// send only after the arrival bound.
func TestBeginWaitsForSettlementNoLongerThanItsDeadline(t *testing.T) {
	log := &tap{}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		dead, stop := log.sidecar(t, nil, -1)
		begin(t, dead, log.lease(1), "a1")
		stop()
		ref, start := log.under(2), time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Begin(ctx, ref, publishes("b1")); leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded || time.Since(start) != time.Second {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
	})
}

func TestTimeToSendEndsAMarginBeforeTheArrivalBound(t *testing.T) {
	for _, c := range []struct{ store, sidecar, want time.Duration }{
		{store: 10 * time.Second, sidecar: 10 * time.Second, want: 9500 * time.Millisecond},
		{store: 2 * time.Second, sidecar: 2 * time.Second, want: 1800 * time.Millisecond},
		{store: 2 * time.Second, sidecar: 3 * time.Second, want: 1700 * time.Millisecond},
		{store: 3 * time.Second, sidecar: 2 * time.Second, want: 1800 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := virtualFixture(t, valkeystore.LatestFormat, c.store)
			gate, _ := runs(t, Options{Log: b.store, Clock: b.options.Clock, Bound: c.sidecar, SweepInterval: -1})
			l := b.acquire(t, "one")
			first := begin(t, gate, l, "c1")[0]
			assert.Equal(t, c.want, first.Remaining(), "%+v", c)
			advance(c.want - 1)
			assert.False(t, first.Late(), "%+v: late in the last nanosecond", c)
			second := begin(t, gate, l, "c2")[0]
			assert.True(t, first.DueBefore(second) && !second.DueBefore(first), "%+v: the order of the deadlines", c)
			advance(1)
			assert.True(t, first.Late(), "%+v: late afterwards", c)
		})
	}
}

func TestCancelledBeginIsWithdrawnOnlyIfStoreDoesNotReply(t *testing.T) {
	for _, tc := range []struct {
		repliesAfter, returnsAfter time.Duration
		code                       leaseclient.Code
	}{
		{repliesAfter: bound / 3, returnsAfter: bound / 3},
		{repliesAfter: bound, returnsAfter: bound / 2, code: leaseclient.CodeOutcomeUnknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := virtualFixture(t, valkeystore.LatestFormat, bound)
			l, start := b.acquire(t, "one"), time.Now()
			log := &repliesFrom{CommitLog: b.store, at: start.Add(tc.repliesAfter)}
			c, _ := runs(t, Options{Log: log, Clock: b.options.Clock, Bound: bound, SweepInterval: -1})
			ctx, leave := context.WithCancel(t.Context())
			time.AfterFunc(time.Millisecond, leave)

			as, err := c.Begin(ctx, l.Ref(), publishes("c1"))
			assert.Equal(t, tc.code, leaseclient.CodeOf(err))
			assert.Equal(t, tc.returnsAfter, time.Since(start))
			assert.Equal(t, 1, log.begins, "a second request could take a slower connection")

			advance(2 * bound)
			assert.Equal(t, len(as), b.open(t, l, "c1"))
		})
	}
}

// repliesFrom holds the replies to all Begins until a time.
type repliesFrom struct {
	leaseclient.CommitLog
	at     time.Time
	begins int
}

func (s *repliesFrom) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	s.begins++
	begun, err := s.CommitLog.Begin(ctx, r)
	select {
	case <-time.After(time.Until(s.at)):
		return begun, err
	case <-ctx.Done():
		return nil, &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
	}
}
