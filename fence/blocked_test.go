package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// failing returns an effector that never gets through.
func failing(err error) *recorder {
	return &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) { return "", err }}
}

// awaitBlocked waits until a coordinator shows the lock of a lease as blocked, for a cause.
func awaitBlocked(t *testing.T, c *Coordinator, l leaseclient.Lease, cause BlockReason) {
	t.Helper()
	leasetest.Eventually(t, "the lock waits for "+string(cause), func() bool {
		all := c.Blocked()
		return len(all) == 1 && all[0].LockKey == l.LockKey && all[0].Identity == l.Identity && all[0].For == cause
	})
}

func TestFullQuarantineRefusesNewCommitsAndDropsNone(t *testing.T) {
	t.Parallel()
	b := realFixture(t, valkeystore.LatestFormat)
	c, _ := b.coordinator(t, &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) { return leaseclient.OutcomeQuarantined, nil }}, -1)
	l := b.acquire(t, "one")
	ids := []string{"c1", "c2", "c3", "c4"}
	c.Abandon(begin(t, c, l, ids...)...).Wait(t.Context())
	if aside, err := b.store.Quarantined(t.Context(), l.LockKey); err != nil || len(aside) != len(ids) {
		t.Fatalf("%d of %d accepted commits are in quarantine: %v", len(aside), len(ids), err)
	}
	for _, id := range ids[quarantined-1:] {
		_, err := c.Begin(t.Context(), l.Ref(), publishes("next"))
		if leaseclient.CodeOf(err) != leaseclient.CodeRateLimited || !errors.Is(err, leaseclient.ErrQuarantineFull) {
			t.Fatalf("before %s has left the quarantine: %v", id, err)
		}
		awaitBlocked(t, c, l, BlockedByQuarantine)
		_, err = b.store.Unquarantine(t.Context(), l.LockKey, id)
		require.NoError(t, err)
	}
	begin(t, c, l, "next")
	if left := c.Blocked(); len(left) > 0 {
		t.Errorf("still shown: %+v", left)
	}
}

func TestSettlerThatWaitsForTheWriterLetsItEndTheCommit(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		old, _ := b.coordinator(t, &recorder{}, -1)
		first := b.acquire(t, "one")
		open := begin(t, old, first, "a1")
		b.release(t, first)

		c, _ := b.coordinator(t, failing(&BlockedError{Reason: BlockedByConnection}), -1)
		second := b.acquire(t, "two")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		settled := make(chan error, 1)
		go func() { settled <- c.SettleBefore(ctx, second.Ref()) }()
		awaitBlocked(t, c, second, BlockedByConnection)
		old.End(open[0], leaseclient.OutcomeConfirmed)
		require.NoError(t, <-settled)
		if left := c.Blocked(); len(left) > 0 {
			t.Errorf("still shown: %+v", left)
		}
	})
}

func TestSettlerWithoutItsServerLetsAnotherOneSettle(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		cutOff, _ := b.coordinator(t, failing(errors.New("no route")), -1)
		first := b.acquire(t, "one")
		cutOff.Abandon(begin(t, cutOff, first, "a1")...)
		awaitBlocked(t, cutOff, first, BlockedByRabbitMQ)
		b.release(t, first)

		r := &recorder{}
		c, _ := b.coordinator(t, r, -1)
		begin(t, c, b.acquire(t, "two"), "b1")
		if got := r.settled(); !slices.Equal(got, []string{"a1"}) {
			t.Errorf("settled %v", got)
		}
		leasetest.Eventually(t, "the first sidecar shows no wait", func() bool { return len(cutOff.Blocked()) == 0 })
	})
}

func TestAcceptedCommitEndsTheShownWaitForOthers(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		c.waits.record(l.LockKey, l.Identity, BlockedByAlarm, false)
		awaitBlocked(t, c, l, BlockedByAlarm)
		begin(t, c, l, "next")
		if left := c.Blocked(); len(left) > 0 {
			t.Errorf("still shown: %+v", left)
		}
	})
}

func TestBlockedLockNamesWhatItWaitsFor(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, failing(&BlockedError{Reason: BlockedByAlarm}), -1)
		l := b.acquire(t, "one")
		c.Abandon(begin(t, c, l, "a1")...)
		advance(2 * blockedAfter)
		if all := c.Blocked(); len(all) != 1 || all[0].Identity != l.Identity || all[0].For != BlockedByAlarm {
			t.Errorf("blocked: %+v", all)
		}
	})
}

func TestWriteThatWaitsForTheStoreIsShown(t *testing.T) {
	log := &tap{}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		var early, late []string
		log.begin = func(context.Context, leaseclient.BeginRequest) error {
			time.Sleep(blockedAfter - time.Nanosecond) // virtual time
			early = blockedTimes(c)
			time.Sleep(time.Nanosecond) // virtual time
			late = blockedTimes(c)
			return nil
		}

		c.End(begin(t, c, log.lease(1), "a1")[0], leaseclient.OutcomeConfirmed)

		assert.Empty(t, early)
		assert.Equal(t, []string{"x lease_store 1s"}, late)
		assert.Empty(t, c.Blocked())
	})
}

// blockedTimes returns, for each blocked lock, its target, the cause and the length of its wait.
func blockedTimes(c *Coordinator) (all []string) {
	for _, b := range c.Blocked() {
		all = append(all, fmt.Sprint(b.Identity.TargetID, " ", b.For, " ", b.Time))
	}
	return all
}

func TestBlockedLocksAreShownAfterASecondWithTheLongestWaitFirst(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, failing(errors.New("no route")), -1)
		advance(time.Second)
		c.Abandon(begin(t, c, b.acquireOn(t, "message", "one"), "c1")...)
		advance(time.Second)
		document := publishes("c2")
		document[0].Kind = leaseclient.KindDocument
		as, err := c.Begin(t.Context(), new(b.acquireOn(t, "document", "one")).Ref(), document)
		require.NoError(t, err)
		c.Abandon(as...)
		assert.Equal(t, []string{"message rabbitmq 1s"}, blockedTimes(c))
		advance(40 * time.Second)
		assert.Equal(t, []string{"message rabbitmq 41s", "document couchdb 40s"}, blockedTimes(c))
	})
}

func TestLockStaysBlockedForMessagesWhileDocumentsPass(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		c, _ := b.coordinator(t, failing(&BlockedError{Reason: BlockedByAlarm}), -1)
		l := b.acquire(t, "one")
		c.Abandon(begin(t, c, l, "c1")...)
		advance(2 * time.Second)
		document := publishes("c2")
		document[0].Kind = leaseclient.KindDocument
		_, err := c.Begin(t.Context(), l.Ref(), document)
		require.NoError(t, err)
		assert.Equal(t, []string{"x rabbitmq_alarm 2s"}, blockedTimes(c))
	})
}

// Nothing tells a sidecar that an operator has emptied a quarantine, or that the lease store has been repaired.
func TestWaitIsShownFor30SecondsAfterItWasLastSeen(t *testing.T) {
	log := &tap{begin: func(context.Context, leaseclient.BeginRequest) error {
		return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "begin", Err: leaseclient.ErrQuarantineFull}
	}}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		refusedThen := func(pause time.Duration) {
			_, err := c.Begin(t.Context(), log.under(1), publishes("c1"))
			require.ErrorIs(t, err, leaseclient.ErrQuarantineFull)
			advance(pause)
		}
		advance(time.Minute)
		refusedThen(30 * time.Second)
		refusedThen(30 * time.Second)
		assert.Equal(t, []string{"x quarantine 1m0s"}, blockedTimes(c), "a wait that is seen again")
		advance(time.Second)
		refusedThen(2 * time.Second)
		assert.Equal(t, []string{"x quarantine 2s"}, blockedTimes(c), "a new wait")
		advance(29 * time.Second)
		assert.Empty(t, blockedTimes(c), "a wait that is not seen again")
	})
}

func TestLockThatWaitsForTheCommitOfAnotherSidecarSaysSo(t *testing.T) {
	log := &tap{}
	tapped(t, log, &recorder{}, func(t *testing.T, c *Coordinator) {
		other, _ := log.sidecar(t, nil, -1)
		begin(t, other, log.lease(1), "a1")
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		require.ErrorIs(t, c.SettleBefore(ctx, log.under(2)), context.DeadlineExceeded)
		assert.Equal(t, []string{"x other_sidecar 2s"}, blockedTimes(c))
	})
}
