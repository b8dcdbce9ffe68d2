package fence

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestAbandonSettlesAtOnceAndHoldsLaterCommits(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		r := &recorder{blocked: make(chan struct{})}
		c, _ := b.coordinator(t, r, -1)
		l := b.acquire(t, "one")
		as := begin(t, c, l, "c1", "c2")
		s := c.Abandon(as...)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if got := s.Wait(ctx); !slices.Equal(got, []leaseclient.Outcome{leaseclient.OutcomeUnknown, leaseclient.OutcomeUnknown}) {
			t.Fatalf("outcomes %v", got)
		}
		ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := c.Begin(ctx, l.Ref(), publishes("c3")); leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded {
			t.Fatalf("a later commit overtook: %v", err)
		}
		close(r.blocked)
		if got := s.Wait(t.Context()); !slices.Equal(got, []leaseclient.Outcome{leaseclient.OutcomeConfirmed, leaseclient.OutcomeConfirmed}) {
			t.Fatalf("outcomes %v", got)
		}
		begin(t, c, l, "c4")
		if got := r.settled(); !slices.Equal(got, []string{"c1", "c2"}) {
			t.Errorf("settled %v", got)
		}
	})
}

func TestAbandonedCommitThatASuccessorFinished(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		mine := &recorder{}
		c, _ := b.coordinator(t, mine, -1)
		l := b.acquire(t, "one")
		as := begin(t, c, l, "c1")
		b.release(t, l)
		theirs := &recorder{}
		d, _ := b.coordinator(t, theirs, -1)
		begin(t, d, b.acquire(t, "two"), "d1")
		if got := c.Abandon(as...).Wait(t.Context()); got[0] != leaseclient.OutcomeConfirmed {
			t.Errorf("outcome %v", got)
		}
		if len(mine.settled()) != 0 || !slices.Equal(theirs.settled(), []string{"c1"}) {
			t.Errorf("finished by itself %v, by the successor %v", mine.settled(), theirs.settled())
		}
	})
}

func TestAbandonedCommitsAreSettledInOrder(t *testing.T) {
	// The first look at the log fails, so a settlement that does not wait for the
	// one before it would be through first.
	var failed atomic.Bool
	log := &tap{fault: func(op string) (bool, bool) { return op == "claim" && !failed.Swap(true), false }}
	r := &recorder{}
	tapped(t, log, r, func(t *testing.T, c *Coordinator) {
		var as []*Accepted
		for _, id := range []string{"c1", "c2", "c3"} {
			a, err := c.Begin(t.Context(), log.under(1), publishes(id))
			require.NoError(t, err)
			as = append(as, a...)
		}
		var settlements []*Settlement
		for _, a := range as {
			settlements = append(settlements, c.Abandon(a))
		}
		for _, s := range settlements {
			s.Wait(t.Context())
		}
		if got := r.settled(); !slices.Equal(got, []string{"c1", "c2", "c3"}) {
			t.Errorf("settled %v", got)
		}
	})
}

func TestAbandonDoesNotWaitForTheArrivalBound(t *testing.T) {
	log := &tap{}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		as, start := begin(t, c, log.lease(1), "c1"), time.Now()
		if got := c.Abandon(as...).Wait(t.Context()); got[0] != leaseclient.OutcomeConfirmed || time.Since(start) > 0 {
			t.Errorf("outcome %v after %v", got, time.Since(start))
		}
	})
}

// TestSettlerReleasesClaimAndBacksOffAfterLostReply has the store grant the claim all the same.
func TestSettlerReleasesClaimAndBacksOffAfterLostReply(t *testing.T) {
	var claims []time.Time
	log := &tap{fault: func(op string) (bool, bool) {
		if op == "claim" {
			claims = append(claims, time.Now())
		}
		return op == "claim" && len(claims) == 1, true
	}}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		s := c.Abandon(begin(t, c, log.lease(1), "c1")...)
		synctest.Wait()
		if log.claimed() {
			t.Error("the claim stands in the pause")
		}
		if got := s.Wait(t.Context()); got[0] != leaseclient.OutcomeConfirmed || claims[1].Sub(claims[0]) < settleRetryFirst/2 {
			t.Errorf("outcome %v, with claims at %v", got, claims)
		}
	})
}

func TestCommitThatEndsWithAnUnknownOutcomeIsSettled(t *testing.T) {
	log, r := &tap{}, &recorder{}
	tapped(t, log, r, func(t *testing.T, c *Coordinator) {
		c.End(begin(t, c, log.lease(1), "c1")[0], leaseclient.OutcomeUnknown)
		require.NoError(t, c.Drain(t.Context()))
		require.Equal(t, []string{"c1"}, r.settled())
	})
}

// Cancelling frees a commit's id, so the worker may send the same commit again.
func TestOutcomeOfAnEarlierAttemptIsNotTakenForThatOfALaterOne(t *testing.T) {
	log, r := &tap{}, &recorder{}
	tapped(t, log, r, func(t *testing.T, c *Coordinator) {
		c.End(begin(t, c, log.lease(1), "c1")[0], leaseclient.OutcomeCancelled)
		require.NoError(t, c.Drain(t.Context()))
		got := c.Abandon(begin(t, c, log.lease(1), "c1")...).Wait(t.Context())
		require.Equal(t, []leaseclient.Outcome{leaseclient.OutcomeConfirmed}, got)
		require.Equal(t, []string{"c1"}, r.settled())
	})
}

// The store knows neither commit. Only the lease of the second one is current.
func TestForgottenCommitsAreAcceptedAgainUnderTheirOwnLeases(t *testing.T) {
	log, r := &tap{}, &recorder{}
	tapped(t, log, r, func(t *testing.T, c *Coordinator) {
		var as []*Accepted
		for i, commit := range publishes("old", "new") {
			ref := log.under(i + 1)
			a := NewAccepted(commit, Stamp{LockKey: ref.LockKey}, log.options.Clock, 0, "")
			a.ref, a.attempt, as = ref, "forgotten", append(as, a)
		}
		got := c.Abandon(as...).Wait(t.Context())
		require.Equal(t, []leaseclient.Outcome{leaseclient.OutcomeUnknown, leaseclient.OutcomeConfirmed}, got)
		require.Equal(t, []string{"new"}, r.settled())
	})
}
