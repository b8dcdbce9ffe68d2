package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// turnstile is a tap whose first Begin waits until the test lets it go, so
// that others gather behind it.
type turnstile struct {
	tap
	open chan struct{}
	// refuse answers a request that is not the first.
	refuse func(r leaseclient.BeginRequest) error
	asked  [][]string
}

// newTurnstile builds one.
func newTurnstile() *turnstile {
	s := &turnstile{}
	s.begin = func(ctx context.Context, r leaseclient.BeginRequest) error {
		var ids []string
		for _, cm := range r.Commits {
			ids = append(ids, cm.ID)
		}
		s.mu.Lock()
		s.asked = append(s.asked, ids)
		first := len(s.asked) == 1
		s.mu.Unlock()
		if first {
			<-s.open
		} else if s.refuse != nil {
			if err := s.refuse(r); err != nil {
				return err
			}
		}
		if err := ctx.Err(); err != nil {
			return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin", Err: err}
		}
		return nil
	}
	return s
}

// run runs a test in virtual time, in which the channels must be made too.
func (s *turnstile) run(t *testing.T, f func(t *testing.T, c *Coordinator)) {
	t.Helper()
	tapped(t, &s.tap, nil, func(t *testing.T, c *Coordinator) {
		s.open = make(chan struct{})
		f(t, c)
	})
}

// caller is one Begin of a test.
type caller struct {
	as  []*Accepted
	err error
}

// queued starts Begins one after the other, each when the one before is in the
// queue, and returns what waits for them.
func queued(t *testing.T, c *Coordinator, begins ...func() ([]*Accepted, error)) func() []caller {
	t.Helper()
	out := make([]caller, len(begins))
	var wg sync.WaitGroup
	for i, f := range begins {
		wg.Go(func() { out[i].as, out[i].err = f() })
		synctest.Wait()
	}
	return func() []caller {
		wg.Wait()
		for _, o := range out {
			for _, a := range o.as {
				c.End(a, leaseclient.OutcomeConfirmed)
			}
		}
		return out
	}
}

// want compares the calls that the store has seen, ids of one call joined by +.
func (s *turnstile) want(t *testing.T, calls string) {
	t.Helper()
	var got []string
	for _, ids := range s.asked {
		got = append(got, strings.Join(ids, "+"))
	}
	if g := strings.Join(got, " "); g != calls {
		t.Errorf("the store was asked for %s, want %s", g, calls)
	}
}

// asks is a Begin of a test.
func asks(ctx context.Context, c *Coordinator, ref leaseclient.Ref, ids ...string) func() ([]*Accepted, error) {
	return func() ([]*Accepted, error) { return c.Begin(ctx, ref, publishes(ids...)) }
}

func TestBeginsThatWaitShareOneCall(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		other, ref := log.under(1), log.under(2)
		document := publishes("d")
		document[0].Kind = leaseclient.KindDocument
		ctx := t.Context()
		got := queued(t, c,
			asks(ctx, c, ref, "a"),
			asks(ctx, c, ref, "b"), asks(ctx, c, ref, "c1", "c2"), asks(ctx, c, ref, "e"),
			asks(ctx, c, other, "f"),
			asks(ctx, c, ref, "g"),
			func() ([]*Accepted, error) { return c.Begin(ctx, ref, document) },
			asks(ctx, c, ref, "h"), asks(ctx, c, ref, "h"),
		)
		close(log.open)
		for i, o := range got() {
			// The other lease is over, and the second h meets the first.
			if (o.err != nil) != (i == 4 || i == 8) {
				t.Errorf("begin %d: %v", i, o.err)
			}
			for k, a := range o.as {
				if i == 2 && a.Commit.ID != []string{"c1", "c2"}[k] {
					t.Errorf("another's commit came back: %s", a.Commit.ID)
				}
			}
		}
		log.want(t, "a b+c1+c2+e f g d h h")
	})
}

func TestGroupIsBounded(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		many := func(prefix string, n int) []leaseclient.Commit {
			var ids []string
			for i := range n {
				ids = append(ids, fmt.Sprint(prefix, i))
			}
			return publishes(ids...)
		}
		large := publishes("large")
		large[0].Effect = make([]byte, maxGroupBytes)
		got := queued(t, c, asks(t.Context(), c, log.under(1), "a"),
			func() ([]*Accepted, error) { return c.Begin(t.Context(), log.under(1), many("x", maxGroupCommits-1)) },
			asks(t.Context(), c, log.under(1), "last"),
			asks(t.Context(), c, log.under(1), "over"),
			func() ([]*Accepted, error) { return c.Begin(t.Context(), log.under(1), large) },
			asks(t.Context(), c, log.under(1), "behind"),
		)
		close(log.open)
		got()
		var sizes []int
		for _, ids := range log.asked {
			sizes = append(sizes, len(ids))
		}
		if want := []int{1, maxGroupCommits, 1, 1, 1}; !slices.Equal(sizes, want) {
			t.Errorf("calls of %v commits, want %v", sizes, want)
		}
	})
}

func TestGroupDoesNotShareTheRefusalOfOneMember(t *testing.T) {
	for _, code := range []leaseclient.Code{
		leaseclient.CodeIdempotencyConflict, leaseclient.CodeLost, leaseclient.CodeRateLimited,
	} {
		t.Run(string(code), func(t *testing.T) {
			log := newTurnstile()
			log.refuse = func(r leaseclient.BeginRequest) error {
				if slices.ContainsFunc(r.Commits, func(cm leaseclient.Commit) bool { return cm.ID == "bad" }) {
					return &leaseclient.Error{Code: code, Op: "begin"}
				}
				return nil
			}
			log.run(t, func(t *testing.T, c *Coordinator) {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				got := queued(t, c, asks(ctx, c, log.under(1), "a"),
					asks(ctx, c, log.under(1), "b"), asks(ctx, c, log.under(1), "bad"), asks(ctx, c, log.under(1), "c"))
				close(log.open)
				for i, o := range got() {
					if want := map[int]leaseclient.Code{2: code}[i]; leaseclient.CodeOf(o.err) != want {
						t.Errorf("begin %d: %v, want %q", i, o.err, want)
					}
				}
				last := log.asked[len(log.asked)-1]
				if !slices.Equal(last, []string{"c"}) {
					t.Errorf("asked for %v: the order was not kept", log.asked)
				}
			})
		})
	}
}

func TestGroupWhoseOutcomeIsUnknownIsWithdrawnWhole(t *testing.T) {
	log := newTurnstile()
	log.refuse = func(r leaseclient.BeginRequest) error {
		if r.Commits[0].ID == "after" {
			return nil
		}
		return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
	}
	log.run(t, func(t *testing.T, c *Coordinator) {
		got := queued(t, c, asks(t.Context(), c, log.under(1), "a"), asks(t.Context(), c, log.under(1), "b"), asks(t.Context(), c, log.under(1), "c"))
		close(log.open)
		for i, o := range got()[1:] {
			if leaseclient.CodeOf(o.err) != leaseclient.CodeOutcomeUnknown {
				t.Errorf("begin %d: %v", i+1, o.err)
			}
		}
		as := begin(t, c, log.lease(1), "after")
		c.End(as[0], leaseclient.OutcomeConfirmed)
		synctest.Wait()
		var ended []string
		attempts := map[string]bool{}
		for _, e := range log.ended {
			if e.Outcome == leaseclient.OutcomeCancelled {
				ended = append(ended, e.ID)
				attempts[e.Attempt] = true
			}
		}
		if !slices.Equal(ended, []string{"b", "c"}) || len(attempts) != 1 {
			t.Errorf("withdrawn: %+v", log.ended)
		}
	})
}

func TestGroupOutlivesAMemberThatLeaves(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		arrived, answer := make(chan struct{}), make(chan struct{})
		log.refuse = func(leaseclient.BeginRequest) error {
			close(arrived)
			<-answer
			return nil
		}
		var gone [4]context.CancelFunc
		var calls []func() ([]*Accepted, error)
		for i := range gone {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			gone[i] = cancel
			defer cancel()
			calls = append(calls, asks(ctx, c, log.under(1), fmt.Sprint(i)))
		}
		got := queued(t, c, calls...)
		// One goes before it is asked for, the leader and another one while they are.
		gone[2]()
		synctest.Wait()
		close(log.open)
		<-arrived
		gone[1]()
		gone[3]()
		synctest.Wait()
		close(answer)
		for i, o := range got() {
			if (o.err != nil) != (i == 2) {
				t.Errorf("begin %d: %v", i, o.err)
			}
			if i == 2 && (!errors.Is(o.err, context.Canceled) || leaseclient.CodeOf(o.err) != leaseclient.CodeDeadlineExceeded) {
				t.Errorf("the one that went: %v", o.err)
			}
		}
		log.want(t, "0 1+3")
	})
}

// A group that is refused is asked for one by one, save for who has gone meanwhile.
func TestGroupDropsAMemberThatHasLeft(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		gone, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		log.refuse = func(r leaseclient.BeginRequest) error {
			if len(r.Commits) == 1 {
				return nil
			}
			cancel()
			synctest.Wait()
			return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "begin"}
		}
		got := queued(t, c, asks(t.Context(), c, log.under(1), "a"),
			asks(t.Context(), c, log.under(1), "b"), asks(gone, c, log.under(1), "gone"), asks(t.Context(), c, log.under(1), "c"))
		close(log.open)
		for i, o := range got() {
			if want := map[int]leaseclient.Code{2: leaseclient.CodeDeadlineExceeded}[i]; leaseclient.CodeOf(o.err) != want {
				t.Errorf("begin %d: %v, want %q", i, o.err, want)
			}
		}
		log.want(t, "a b+gone+c b c")
	})
}

func TestGroupExcludesABeginWithLittleTime(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		short, cancel := context.WithTimeout(t.Context(), groupMinTimeLeft/2)
		defer cancel()
		got := queued(t, c, asks(t.Context(), c, log.under(1), "a"), asks(t.Context(), c, log.under(1), "b"),
			asks(short, c, log.under(1), "hurried"), asks(t.Context(), c, log.under(1), "c"), asks(t.Context(), c, log.under(1), "d"))
		close(log.open)
		got()
		log.want(t, "a b hurried c+d")
	})
}

// A hold that comes while the leader waits for another one must keep back what came
// after it.
func TestGroupWaitsForEveryHold(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		close(log.open)
		l := c.retainQueue(log.lease(1).LockKey)
		defer c.releaseQueue(l)
		release := l.hold(leaseclient.KindPublish)
		got := queued(t, c, asks(t.Context(), c, log.under(1), "a"), asks(t.Context(), c, log.under(1), "b"))
		again := l.hold(leaseclient.KindPublish)
		release()
		synctest.Wait()
		if len(log.asked) != 0 {
			t.Errorf("asked for %v while the queue was held", log.asked)
		}
		again()
		got()
		log.want(t, "a+b")
	})
}

func TestGroupSharesAnOutageOfTheStore(t *testing.T) {
	log := newTurnstile()
	log.refuse = func(leaseclient.BeginRequest) error {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	}
	log.run(t, func(t *testing.T, c *Coordinator) {
		ctx, ref := t.Context(), log.under(1)
		got := queued(t, c, asks(ctx, c, ref, "a"), asks(ctx, c, ref, "b"), asks(ctx, c, ref, "c"))
		close(log.open)
		for _, o := range got()[1:] {
			assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(o.err))
		}
		log.want(t, "a b+c")
	})
}

func TestStoreCannotAcceptAGroupAfterTheDeadlineOfAnyOfItsBegins(t *testing.T) {
	log := newTurnstile()
	var left time.Duration
	log.refuse = func(r leaseclient.BeginRequest) error {
		left = time.Until(r.Deadline)
		return nil
	}
	log.run(t, func(t *testing.T, c *Coordinator) {
		ctx, ref := t.Context(), log.under(1)
		short, cancel := context.WithTimeout(ctx, groupMinTimeLeft)
		defer cancel()
		got := queued(t, c, asks(ctx, c, ref, "a"), asks(ctx, c, ref, "b"), asks(short, c, ref, "c"), asks(ctx, c, ref, "d"))
		close(log.open)
		got()
		log.want(t, "a b+c+d")
		assert.Equal(t, groupMinTimeLeft, left)
	})
}

func TestBeginOfRefusedGroupIsRetriedAlone(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		refuse := make(chan struct{})
		log.refuse = func(r leaseclient.BeginRequest) error {
			if len(r.Commits) == 1 {
				return nil
			}
			<-refuse
			return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "begin"}
		}
		ctx, ref := t.Context(), log.under(1)
		got := queued(t, c, asks(ctx, c, ref, "a"), asks(ctx, c, ref, "b"), asks(ctx, c, ref, "c"))
		close(log.open)
		synctest.Wait()
		later := queued(t, c, asks(ctx, c, ref, "d"))
		close(refuse)
		got()
		later()
		log.want(t, "a b+c b c d")
	})
}

func TestBeginBehindASlowCallEndsAtItsDeadline(t *testing.T) {
	log := newTurnstile()
	log.run(t, func(t *testing.T, c *Coordinator) {
		got := queued(t, c, asks(t.Context(), c, log.under(1), "slow"))
		time.AfterFunc(2*time.Second, func() { close(log.open) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		_, err := c.Begin(ctx, log.under(1), publishes("next"))
		assert.Equal(t, leaseclient.CodeDeadlineExceeded, leaseclient.CodeOf(err))
		assert.Equal(t, time.Second, time.Since(start))
		got()
	})
}
