package valkeystore

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// subscribers is a lock that a job holds, on a server with the shipped user, and the sidecars that listen.
type subscribers struct {
	*backlogFixture
	server   *server
	held     leaseclient.Lease
	sidecars map[string]<-chan leaseclient.Notice
}

func newSubscribers(t *testing.T) *subscribers {
	t.Helper()
	s, server := restricted(t)
	initStore(t, s, 1)
	admin, err := s.connect(t.Context())
	require.NoError(t, err)
	l := &backlogFixture{fixture: &fixture{Store: s, admin: admin, ns: s.opts.Namespace}, t: t, id: testIdentity("line"), start: time.Now().Add(-time.Hour)}
	return &subscribers{backlogFixture: l, server: server, held: l.acquirePerJob(t, l.id).Lease, sidecars: map[string]<-chan leaseclient.Notice{}}
}

// join subscribes sidecars. A report of contention reaches the test as a notice with the state "contended".
func (a *subscribers) join(names ...string) {
	for _, name := range names {
		s := openStore(a.t, a.server.url(), asShipped, func(o *Options) { o.Namespace = a.ns })
		notices := make(chan leaseclient.Notice, 64)
		onNotice := func(n leaseclient.Notice) { notices <- n }
		onContention := func(string, string) { notices <- leaseclient.Notice{State: "contended"} }
		var watching sync.WaitGroup
		watching.Go(func() { assert.ErrorIs(a.t, s.WatchAs(a.t.Context(), name, onNotice, onContention), context.Canceled) })
		a.t.Cleanup(watching.Wait)
		require.True(a.t, next(a.t, notices).Gap)
		a.sidecars[name] = notices
	}
}

// received returns what each sidecar has heard since the last call.
func (a *subscribers) received() map[string]string {
	a.raw(a.t, "PUBLISH", a.keys.notices(), restartNotice)
	heard := map[string]string{}
	for name, notices := range a.sidecars {
		for n := next(a.t, notices); !n.Gap; n = next(a.t, notices) {
			heard[name] += string(n.State)
			if n.Turn {
				heard[name] += "turn"
			}
		}
	}
	return heard
}

func TestWhoIsNotifiedOfAJobRelease(t *testing.T) {
	t.Parallel()
	everybody := map[string]string{"a": "released", "b": "released"}
	for name, c := range map[string]struct {
		given func(a *subscribers)
		want  map[string]string
	}{
		"nobody waits":         {func(*subscribers) {}, map[string]string{}},
		"the holder has asked": {func(a *subscribers) { a.waiters() }, map[string]string{}},
		"two jobs wait": {
			func(a *subscribers) { a.addWaiter("a", 2); a.addWaiter("b", 1); a.granted(a.position("a", 2)) },
			map[string]string{"b": "turn"},
		},
		"the first waiter is gone": {
			func(a *subscribers) { a.addWaiter("a", 2); a.setExpiry("b", 1, time.Now().Add(-time.Second)) },
			map[string]string{"a": "turn"},
		},
		"a caller waits beside a job": {func(a *subscribers) { a.addWaiter("a", 1); a.granted(nil) }, everybody},
		"a job waits without a place": {func(a *subscribers) { a.granted(a.position("a", 1)) }, everybody},
		"a job reports its place after its refusal": {
			func(a *subscribers) {
				turn := a.position("a", 1)
				turn.WillReport = true
				a.granted(turn)
				a.addWaiter("a", 1)
			},
			map[string]string{"a": "turn"},
		},
		"a sidecar has adopted the lease": {
			func(a *subscribers) {
				_, err := a.Adopt(a.t.Context(), adoptRequest(a.held))
				require.NoError(a.t, err)
			},
			everybody,
		},
		"a program watches": {func(a *subscribers) { watch(a.t, a.Store) }, everybody},
		"the user may not count": {
			func(a *subscribers) { a.server.do(a.t, "ACL", "SETUSER", "fencerider", "-pubsub|numsub") },
			everybody,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newSubscribers(t)
			a.join("a", "b")
			c.given(a)

			a.releasePerJob(t, a.held, nil)

			assert.Equal(t, c.want, a.received())
			denials := a.server.do(t, "ACL", "LOG")
			assert.NotContains(t, denials.String(), "pubsub")
		})
	}
}

func TestSidecarLimitedToOneChannelIsNotifiedOfEveryRelease(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.server.do(t, "ACL", "SETUSER", "fencerider", "resetchannels", "&"+a.keys.notices())
	a.join("a")

	a.releasePerJob(t, a.held, nil)

	assert.Equal(t, map[string]string{"a": "released"}, a.received())
}

func TestEverySidecarIsNotifiedOfAJobRevocation(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.join("a", "b")

	_, err := a.Invalidate(t.Context(), invalidateRequest(a.held, leaseclient.StateRevoked))

	require.NoError(t, err)
	assert.Equal(t, map[string]string{"a": "revoked", "b": "revoked"}, a.received())
}

func TestJobThatBecomesFirstAtAFreeLockIsWoken(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.join("a", "b")
	a.releasePerJob(t, a.held, nil)

	a.addWaiter("a", 1)
	a.addWaiter("b", 2)
	assert.Equal(t, map[string]string{"a": "turn"}, a.received(), "after reports that come behind the release")

	a.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: "a"}})
	assert.Equal(t, map[string]string{"b": "turn"}, a.received(), "after the first job has left")
}

func TestOnlyTheHolderIsNotifiedOfAConflict(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.join("a")
	watch(t, a.Store)
	write := acquireRequest(a.id, "waiter")
	write.Brief = true

	_, err := a.Acquire(t.Context(), write)
	wantCode(t, err, leaseclient.CodeConflict)
	require.NotErrorIs(t, err, leaseclient.ErrWaitKnown, "the plain watcher may be the holder")

	a.join(a.held.InstanceID)
	_, err = a.Acquire(t.Context(), write)
	require.ErrorIs(t, err, leaseclient.ErrWaitKnown)
	assert.Equal(t, map[string]string{a.held.InstanceID: "contended"}, a.received())
}

func TestOnlyTheFirstWaitingJobPollsOftenAndNotifiesTheHolder(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.join(a.held.InstanceID)
	a.addWaiter("first", 1)
	a.addWaiter("second", 2)
	ask := func(turn *leaseclient.Turn) (pause time.Duration, holderHears string) {
		job := acquireRequest(a.id, "waiter")
		job.Brief, job.Turn = true, turn
		_, err := a.Acquire(t.Context(), job)
		require.ErrorIs(t, err, leaseclient.ErrWaitKnown)
		return leaseclient.AsError(err).RetryAfter, a.received()[a.held.InstanceID]
	}

	pause, heard := ask(a.position("second", 2))
	assert.Equal(t, time.Second, pause)
	assert.Empty(t, heard)

	for _, turn := range []*leaseclient.Turn{a.position("first", 1), a.position("without a place", 3)} {
		pause, heard = ask(turn)
		assert.LessOrEqual(t, pause, 500*time.Millisecond, turn.Waiter)
		assert.Equal(t, "contended", heard, turn.Waiter)
	}
}
