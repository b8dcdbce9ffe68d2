package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

func TestBeginAndEnd(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		as := begin(t, c, l, "c1", "c2")
		for _, a := range as {
			if a.Late() || a.Remaining() != bound-bound/10 || a.Stamp.Token != l.Token || a.Stamp.CommitID != a.Commit.ID || a.Stamp.NotAfter != a.Stamp.AcceptedAt.Add(bound) {
				t.Errorf("accepted %+v, remaining %v", a.Stamp, a.Remaining())
			}
			c.End(a, leaseclient.OutcomeConfirmed)
			c.End(a, leaseclient.OutcomeRefused)
		}
		require.NoError(t, c.Drain(t.Context()))
		if n := b.open(t, l, "c1", "c2"); n != 0 {
			t.Errorf("%d entries are left", n)
		}
		again := begin(t, c, l, "c1")
		if o, ok := again[0].Prior(); !ok || o != leaseclient.OutcomeConfirmed {
			t.Errorf("prior %q %v", o, ok)
		}
		leasetest.Eventually(t, "acceptance runs out", as[0].Late)
	})
}

func TestSuccessorSettlesFirstAndInOrder(t *testing.T) {
	t.Parallel()
	b := realFixture(t, valkeystore.LatestFormat)
	dead, stop := b.coordinator(t, &recorder{}, -1)
	first := b.acquire(t, "one")
	begin(t, dead, first, "a1", "a2", "a3")
	stop()
	b.release(t, first)

	r := &recorder{}
	c, _ := b.coordinator(t, r, -1)
	second := b.acquire(t, "two")
	as := begin(t, c, second, "b1")
	if got := r.settled(); !slices.Equal(got, []string{"a1", "a2", "a3"}) {
		t.Fatalf("settled %v before the first commit", got)
	}
	c.End(as[0], leaseclient.OutcomeConfirmed)
	// The former holder stays out.
	_, err := c.Begin(t.Context(), first.Ref(), publishes("a4"))
	if leaseclient.CodeOf(err) != leaseclient.CodeLost {
		t.Fatalf("former holder: %v", err)
	}
}

func TestSuccessorWaitsForAReplayerThatFailsAtFirst(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		first := b.acquire(t, "one")
		begin(t, dead, first, "a1", "a2")
		stop()
		b.release(t, first)

		failures := 3
		r := &recorder{}
		r.answer = func(e leaseclient.Entry) (leaseclient.Outcome, error) {
			if e.ID == "a2" && failures > 0 {
				failures--
				return "", errors.New("down")
			}
			if e.ID == "a2" {
				return leaseclient.OutcomeQuarantined, nil
			}
			return leaseclient.OutcomeConfirmed, nil
		}
		c, _ := b.coordinator(t, r, -1)
		second := b.acquire(t, "two")
		begin(t, c, second, "b1")
		if got := r.settled(); !slices.Equal(got, []string{"a1", "a2"}) {
			t.Fatalf("settled %v", got)
		}
	})
}

func TestBeginGivesUpWithItsContextWhileAPredecessorIsUnsettled(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		first := b.acquire(t, "one")
		begin(t, dead, first, "a1")
		stop()
		b.release(t, first)
		r := &recorder{blocked: make(chan struct{})}
		c, _ := b.coordinator(t, r, -1)
		second := b.acquire(t, "two")
		ctx, cancel := context.WithTimeout(t.Context(), bound+200*time.Millisecond)
		defer cancel()
		_, err := c.Begin(ctx, second.Ref(), publishes("b1"))
		if leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded {
			t.Fatalf("begin: %v", err)
		}
		if n := b.open(t, second, "b1"); n != 0 {
			t.Error("something was accepted")
		}
		close(r.blocked)
		begin(t, c, second, "b2")
	})
}

func TestBeginFailsWhileTheStoreIsDown(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		b.link.SetDown(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		// The first call may still find the old connection breaking under it.
		_, err := c.Begin(ctx, l.Ref(), publishes("c1"))
		if code := leaseclient.CodeOf(err); code != leaseclient.CodeUnavailable && code != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("begin: %v", err)
		}
		b.link.SetDown(false)
		leasetest.Eventually(t, "the store takes commits again", func() bool {
			as, err := c.Begin(t.Context(), l.Ref(), publishes(leaseclient.NewID("c")))
			if err != nil {
				return false
			}
			c.End(as[0], leaseclient.OutcomeConfirmed)
			return true
		})
	})
}

func TestConcurrentBeginsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	b := realFixture(t, valkeystore.LatestFormat)
	c, _ := b.coordinator(t, &recorder{}, -1)
	l := b.acquire(t, "one")
	var wg sync.WaitGroup
	for i := range 40 {
		wg.Go(func() {
			as, err := c.Begin(t.Context(), l.Ref(), publishes(fmt.Sprint("c", i)))
			if err != nil {
				t.Error(err)
				return
			}
			c.End(as[0], leaseclient.OutcomeConfirmed)
		})
	}
	wg.Wait()
	require.NoError(t, c.Drain(t.Context()))
	if c.Open() != 0 || len(c.queues) != 0 {
		t.Errorf("%d open, %d queues left", c.Open(), len(c.queues))
	}
}
