package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

func TestSweeperSettlesLockWithoutSuccessor(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		begin(t, dead, l, "a1", "a2")
		stop()
		r := &recorder{}
		b.coordinator(t, r, bound/4)
		b.coordinator(t, r, bound/4)
		advance(2 * bound)
		if got := r.settled(); len(got) != 0 {
			t.Fatalf("swept while the lease stands: %v", got)
		}
		b.release(t, l)
		// The lease ended early, so its place in the list is after its natural end.
		// A successor would not wait for the sweeper; here the list is what the
		// sweeper would see then.
		d, _ := b.coordinator(t, r, -1)
		begin(t, d, b.acquire(t, "two"), "b1")
		if got := r.settled(); !slices.Equal(got, []string{"a1", "a2"}) {
			t.Fatalf("settled %v", got)
		}
	})
}

func TestSweeperAfterRelease(t *testing.T) {
	t.Parallel()
	b := realFixture(t, valkeystore.LatestFormat)
	dead, stop := b.coordinator(t, &recorder{}, -1)
	l := b.acquire(t, "one")
	var want []string
	for i := range 150 {
		id := fmt.Sprintf("a%03d", i)
		want = append(want, id)
		begin(t, dead, l, id)
	}
	stop()
	b.release(t, l)
	r := &recorder{}
	b.coordinator(t, r, bound/4)
	b.coordinator(t, r, bound/4)
	leasetest.Eventually(t, "everything is swept", func() bool { return len(r.settled()) >= len(want) })
	if got := r.settled(); !slices.Equal(got, want) {
		t.Fatalf("swept %d in another order or twice", len(got))
	}
}

func TestSweeperSkipsLocksThatCannotBeSettled(t *testing.T) {
	t.Parallel()
	b := realFixture(t, valkeystore.LatestFormat)
	dead, stop := b.coordinator(t, &recorder{}, -1)
	// Two shards get more of them than one page holds, and they wait longest.
	for i := range 2*sweepPage + 50 {
		l := b.acquireOn(t, fmt.Sprint("stuck", i), "one")
		begin(t, dead, l, fmt.Sprint("stuck", i))
		b.release(t, l)
	}
	var want []string
	for i := range 4 {
		l := b.acquireOn(t, fmt.Sprint("good", i), "one")
		want = append(want, fmt.Sprint("good", i))
		begin(t, dead, l, want[i])
		b.release(t, l)
	}
	stop()
	r := &recorder{answer: func(e leaseclient.Entry) (leaseclient.Outcome, error) {
		if strings.HasPrefix(e.ID, "stuck") {
			return "", errors.New("down")
		}
		return leaseclient.OutcomeConfirmed, nil
	}}
	b.coordinator(t, r, bound/4)
	leasetest.Eventually(t, "those that can be settled are", func() bool { return len(r.settled()) >= len(want) })
	got := r.settled()
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("settled %v", got)
	}
}

// manyLocks lists more locks than one round of the sweeper takes, and counts the claims.
type manyLocks struct {
	leaseclient.CommitLog
	claims atomic.Int64
}

const listedLocks = sweepLocks + 50

func (*manyLocks) Shards(context.Context) (int, error) { return 1, nil }

func (l *manyLocks) Claim(context.Context, leaseclient.ClaimRequest) (*leaseclient.Claimed, error) {
	l.claims.Add(1)
	return &leaseclient.Claimed{Settled: true}, nil
}

func (*manyLocks) Unsettled(_ context.Context, _ int, after leaseclient.UnsettledCursor, limit int) (keys []string, next leaseclient.UnsettledCursor, _ error) {
	from, _ := strconv.Atoi(after.LockKey)
	for i := from; i < min(from+limit, listedLocks); i++ {
		keys = append(keys, strconv.Itoa(i+1))
	}
	if from+limit < listedLocks {
		next.LockKey = keys[len(keys)-1]
	}
	return keys, next, nil
}

// TestSweeperRoundIsBounded: where more locks are unsettled than one round may look at, the
// next one goes on behind them.
func TestSweeperRoundIsBounded(t *testing.T) {
	log := &manyLocks{}
	synctest.Test(t, func(t *testing.T) {
		_, stop := runs(t, Options{Log: log, Clock: &leasetest.Clock{}, SweepInterval: time.Second})
		for _, want := range []int64{sweepLocks, listedLocks} {
			advance(time.Second)
			synctest.Wait()
			if n := log.claims.Load(); n != want {
				t.Errorf("%d locks were looked at, want %d", n, want)
			}
		}
		stop()
	})
}

// TestStoppedSweeperDoesNotBlockOthers has it end while it finishes the first of two commits, when
// the second may still be on its way.
func TestStoppedSweeperDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := new(tap).attach(t)
		c, stop := l.sidecar(t, nil, -1)
		begin(t, c, l.lease(1), "old")
		advance(DefaultBound - time.Second)
		begin(t, c, l.lease(1), "young")
		l.lease(2)
		stop()
		asked := make(chan struct{})
		_, stop = l.sidecar(t, replayerFunc(func(_ context.Context, entries []leaseclient.Entry, _ Claim) ([]leaseclient.Outcome, error) {
			close(asked)
			advance(time.Second)
			return slices.Repeat([]leaseclient.Outcome{leaseclient.OutcomeConfirmed}, len(entries)), nil
		}), time.Second)
		<-asked
		stop()
		if !slices.Equal(l.finished, []string{"old"}) || l.claimed() {
			t.Errorf("ended %v, claimed: %v", l.finished, l.claimed())
		}
		c, stop = l.sidecar(t, &recorder{}, -1)
		l.requireSuccessorCommits(t, c)
		stop()
	})
}

func TestSweeperAloneFinishesALockThatNobodyAcquires(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		begin(t, dead, l, "a1", "a2")
		stop()
		b.release(t, l)
		r := &recorder{}
		b.coordinator(t, r, bound/4)
		advance(2 * bound)
		if got := r.settled(); !slices.Equal(got, []string{"a1", "a2"}) {
			t.Errorf("settled %v", got)
		}
	})
}

// shardedLocks has one unsettled lock in each of three shards. Every claim fails.
type shardedLocks struct {
	leaseclient.CommitLog
	listing error
	claims  map[string]int
}

func (*shardedLocks) Shards(context.Context) (int, error)           { return 3, nil }
func (*shardedLocks) Unclaim(context.Context, string, string) error { return nil }

func (l *shardedLocks) Claim(_ context.Context, r leaseclient.ClaimRequest) (*leaseclient.Claimed, error) {
	l.claims[r.LockKey]++
	return nil, errors.New("corrupt")
}

func (l *shardedLocks) Unsettled(_ context.Context, shard int, _ leaseclient.UnsettledCursor, _ int) ([]string, leaseclient.UnsettledCursor, error) {
	return []string{strconv.Itoa(shard)}, leaseclient.UnsettledCursor{}, l.listing
}

// sweepsFor runs a sweeper for a while. It returns the locks that each round has counted, the number of reported failures,
// and the blocked locks.
func sweepsFor(t *testing.T, d time.Duration, log leaseclient.CommitLog) (rounds []int, failures int, blocked []Blocked) {
	synctest.Test(t, func(t *testing.T) {
		c, stop := runs(t, Options{Log: log, Clock: &leasetest.Clock{}, SweepInterval: time.Second, Events: Events{
			Swept:  func(locks int) { rounds = append(rounds, locks) },
			Failed: func(string, error) { failures++ },
		}})
		advance(d)
		stop()
		blocked = c.Blocked()
	})
	return rounds, failures, blocked
}

func TestSweeperTriesAFailingLockLessAndLessOften(t *testing.T) {
	log := &shardedLocks{claims: map[string]int{}}
	rounds, failures, blocked := sweepsFor(t, 10*time.Minute, log)
	assert.Equal(t, []int{3}, slices.Compact(rounds), "the locks of each round")
	for _, lock := range []string{"0", "1", "2"} {
		assert.InDelta(t, 20, log.claims[lock], 10, "attempts at lock %s in ten minutes", lock)
		failures -= log.claims[lock]
	}
	assert.Zero(t, failures, "reported failures less attempts")
	require.Len(t, blocked, 3)
	for _, b := range blocked {
		assert.Equal(t, BlockedByStore, b.For)
		assert.Greater(t, b.Time, 9*time.Minute, "the wait lasts between two attempts")
	}
}

func TestRoundThatCannotListTheLocksIsReportedAndDoesNotCount(t *testing.T) {
	rounds, failures, _ := sweepsFor(t, 2*time.Second, &shardedLocks{listing: errors.New("down")})
	assert.Empty(t, rounds)
	assert.NotZero(t, failures)
}

// fullShards has two shards. Each has more than half of the locks that one round takes.
type fullShards struct{ manyLocks }

func (*fullShards) Shards(context.Context) (int, error) { return 2, nil }

func (*fullShards) Unsettled(_ context.Context, _ int, after leaseclient.UnsettledCursor, limit int) (keys []string, next leaseclient.UnsettledCursor, _ error) {
	const locks = sweepLocks/2 + 30
	from, _ := strconv.Atoi(after.LockKey)
	if from+limit < locks {
		next.LockKey = strconv.Itoa(from + limit)
	}
	return make([]string, min(limit, locks-from)), next, nil
}

func TestBoundOfARoundCoversAllShards(t *testing.T) {
	log := &fullShards{}
	rounds, _, _ := sweepsFor(t, time.Second, log)
	assert.EqualValues(t, sweepLocks, log.claims.Load(), "the locks that were looked at")
	assert.Empty(t, rounds, "complete rounds")
}
