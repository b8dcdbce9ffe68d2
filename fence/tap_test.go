package fence

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// tap stands between a coordinator and the real scripts, in virtual time. It records the calls, and has
// them fail where a test says so.
type tap struct {
	t *testing.T
	*fixture
	// fault is asked about every call: whether it fails, and whether it is done all the same and only its
	// answer is lost.
	fault func(op string) (fails, done bool)
	// begin and end may refuse a call before it reaches the store.
	begin func(ctx context.Context, r leaseclient.BeginRequest) error
	end   func(lockKey string) error

	// leasing guards leases, which has those of one lock in their order.
	leasing sync.Mutex
	leases  []leaseclient.Lease

	mu sync.Mutex
	// accepted and finished have each commit id once, in the store's order.
	accepted, finished []string
	outcomes           map[string]leaseclient.Outcome
	// ended has every ending that the store has got, and endsAt the time of each call.
	ended  []leaseclient.Ending
	endsAt []time.Time
}

// attach connects the tap to a new store inside a bubble.
func (l *tap) attach(t *testing.T) *tap {
	t.Helper()
	l.t, l.fixture, l.outcomes = t, virtualFixture(t, valkeystore.LatestFormat, DefaultBound), make(map[string]leaseclient.Outcome)
	return l
}

// tapped runs a test with a coordinator behind a tap.
func tapped(t *testing.T, l *tap, e Replayer, f func(t *testing.T, c *Coordinator)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c, _ := l.attach(t).sidecar(t, e, -1)
		f(t, c)
	})
}

// sidecar starts a coordinator behind the tap.
func (l *tap) sidecar(t *testing.T, e Replayer, sweep time.Duration) (*Coordinator, func()) {
	t.Helper()
	return runs(t, Options{Log: l, Clock: l.options.Clock, SweepInterval: sweep, Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: e, leaseclient.KindDocument: e}})
}

// lease returns the n-th lease of the lock. Earlier ones are released.
func (l *tap) lease(n int) leaseclient.Lease {
	l.leasing.Lock()
	defer l.leasing.Unlock()
	for i := len(l.leases); i < n; i++ {
		if i > 0 {
			l.release(l.t, l.leases[i-1])
		}
		l.leases = append(l.leases, l.acquire(l.t, "one"))
	}
	return l.leases[n-1]
}

// under is lease for a Begin.
func (l *tap) under(n int) leaseclient.Ref { return new(l.lease(n)).Ref() }

// left counts the entries of the lock's log.
func (l *tap) left() int {
	logged, err := l.store.LoggedOf(l.t.Context(), l.lease(1).LockKey)
	require.NoError(l.t, err)
	return logged.Total
}

// reconnect waits until the store takes writes after its restart.
func (l *tap) reconnect() {
	advance(2 * DefaultBound)
	l.connect(l.t)
}

// claimed reports whether a settler has a claim.
func (l *tap) claimed() bool {
	return slices.ContainsFunc(l.server.Keys(), func(key string) bool { return strings.Contains(key, ":claim:") })
}

// do makes a call, unless it fails before.
func (l *tap) do(op string, call func() error) error {
	fails, done := false, false
	if l.fault != nil {
		fails, done = l.fault(op)
	}
	if fails && !done {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: op}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := call(); !fails {
		return err
	}
	return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: op}
}

// These methods implement [leaseclient.CommitLog].

func (l *tap) Begin(ctx context.Context, r leaseclient.BeginRequest) (out *leaseclient.Begun, err error) {
	if l.begin != nil {
		if err := l.begin(ctx, r); err != nil {
			return nil, err
		}
	}
	err = l.do("begin", func() error {
		out, err = l.store.Begin(ctx, r)
		for _, cm := range r.Commits {
			if err == nil && !slices.Contains(l.accepted, cm.ID) {
				l.accepted = append(l.accepted, cm.ID)
			}
		}
		return err
	})
	return out, err
}

func (l *tap) End(ctx context.Context, lockKey, claimer string, outcomeList []leaseclient.Ending) error {
	if l.end != nil {
		if err := l.end(lockKey); err != nil {
			return err
		}
	}
	return l.do("end", func() error {
		if err := l.store.End(ctx, lockKey, claimer, outcomeList); err != nil {
			return err
		}
		l.ended, l.endsAt = append(l.ended, outcomeList...), append(l.endsAt, time.Now())
		for _, e := range outcomeList {
			if l.outcomes[e.ID] == "" && slices.Contains(l.accepted, e.ID) {
				l.finished, l.outcomes[e.ID] = append(l.finished, e.ID), e.Outcome
			}
		}
		return nil
	})
}

func (l *tap) Claim(ctx context.Context, r leaseclient.ClaimRequest) (out *leaseclient.Claimed, err error) {
	err = l.do("claim", func() error { out, err = l.store.Claim(ctx, r); return err })
	return out, err
}

func (l *tap) Unclaim(ctx context.Context, lockKey, claimer string) error {
	return l.do("unclaim", func() error { return l.store.Unclaim(ctx, lockKey, claimer) })
}

func (l *tap) Unsettled(ctx context.Context, shard int, after leaseclient.UnsettledCursor, limit int) (keys []string, next leaseclient.UnsettledCursor, err error) {
	err = l.do("unsettled", func() error { keys, next, err = l.store.Unsettled(ctx, shard, after, limit); return err })
	return keys, next, err
}

func (l *tap) Shards(ctx context.Context) (n int, err error) {
	err = l.do("shards", func() error { n, err = l.store.Shards(ctx); return err })
	return n, err
}
