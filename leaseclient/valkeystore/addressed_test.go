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

// audience is a lock that a job holds, on a server with the shipped user, and the sidecars that listen.
type audience struct {
	*line
	server   *server
	held     leaseclient.Lease
	sidecars map[string]<-chan leaseclient.Notice
}

func newAudience(t *testing.T) *audience {
	t.Helper()
	s, server := restricted(t)
	initStore(t, s, 1)
	admin, err := s.connect(t.Context())
	require.NoError(t, err)
	l := &line{fixture: &fixture{Store: s, admin: admin, ns: s.opts.Namespace}, t: t, id: testIdentity("line"), start: time.Now().Add(-time.Hour)}
	return &audience{line: l, server: server, held: l.acquireBrief(t, l.id).Lease, sidecars: map[string]<-chan leaseclient.Notice{}}
}

// join subscribes sidecars. A report of contention reaches the test as a notice with the state "contended".
func (a *audience) join(names ...string) {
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

// hearing returns what each sidecar has heard since the last call.
func (a *audience) hearing() map[string]string {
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

func TestWhoHearsTheReleaseOfAJob(t *testing.T) {
	t.Parallel()
	everybody := map[string]string{"a": "released", "b": "released"}
	for name, c := range map[string]struct {
		given func(a *audience)
		want  map[string]string
	}{
		"nobody waits":         {func(*audience) {}, map[string]string{}},
		"the holder has asked": {func(a *audience) { a.waiters() }, map[string]string{}},
		"two jobs wait": {
			func(a *audience) { a.waits("a", 2); a.waits("b", 1); a.granted(a.turn("a", 2)) },
			map[string]string{"b": "turn"},
		},
		"the first waiter is gone": {
			func(a *audience) { a.waits("a", 2); a.endsAt("b", 1, time.Now().Add(-time.Second)) },
			map[string]string{"a": "turn"},
		},
		"a caller waits beside a job": {func(a *audience) { a.waits("a", 1); a.granted(nil) }, everybody},
		"a job waits without a place": {func(a *audience) { a.granted(a.turn("a", 1)) }, everybody},
		"a job reports its place after its refusal": {
			func(a *audience) {
				turn := a.turn("a", 1)
				turn.WillReport = true
				a.granted(turn)
				a.waits("a", 1)
			},
			map[string]string{"a": "turn"},
		},
		"a sidecar has adopted the lease": {
			func(a *audience) {
				_, err := a.Adopt(a.t.Context(), adoptRequest(a.held))
				require.NoError(a.t, err)
			},
			everybody,
		},
		"a program watches": {func(a *audience) { watch(a.t, a.Store) }, everybody},
		"the user may not count": {
			func(a *audience) { a.server.do(a.t, "ACL", "SETUSER", "fencerider", "-pubsub|numsub") },
			everybody,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAudience(t)
			a.join("a", "b")
			c.given(a)

			a.releaseBrief(t, a.held, nil)

			assert.Equal(t, c.want, a.hearing())
			denials := a.server.do(t, "ACL", "LOG")
			assert.NotContains(t, denials.String(), "pubsub")
		})
	}
}

func TestSidecarThatMayUseOneChannelHearsEveryRelease(t *testing.T) {
	t.Parallel()
	a := newAudience(t)
	a.server.do(t, "ACL", "SETUSER", "fencerider", "resetchannels", "&"+a.keys.notices())
	a.join("a")

	a.releaseBrief(t, a.held, nil)

	assert.Equal(t, map[string]string{"a": "released"}, a.hearing())
}

func TestEverySidecarHearsTheRevocationOfAJob(t *testing.T) {
	t.Parallel()
	a := newAudience(t)
	a.join("a", "b")

	_, err := a.Invalidate(t.Context(), invalidateRequest(a.held, leaseclient.StateRevoked))

	require.NoError(t, err)
	assert.Equal(t, map[string]string{"a": "revoked", "b": "revoked"}, a.hearing())
}

func TestJobThatBecomesFirstAtAFreeLockIsCalled(t *testing.T) {
	t.Parallel()
	a := newAudience(t)
	a.join("a", "b")
	a.releaseBrief(t, a.held, nil)

	a.waits("a", 1)
	a.waits("b", 2)
	assert.Equal(t, map[string]string{"a": "turn"}, a.hearing(), "after reports that come behind the release")

	a.report(leaseclient.TurnReport{Turn: leaseclient.Turn{Waiter: "a"}})
	assert.Equal(t, map[string]string{"b": "turn"}, a.hearing(), "after the first job has left")
}

func TestOnlyTheHolderHearsOfAConflict(t *testing.T) {
	t.Parallel()
	a := newAudience(t)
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
	assert.Equal(t, map[string]string{a.held.InstanceID: "contended"}, a.hearing())
}

func TestOnlyTheFirstWaitingJobPollsOftenAndTellsTheHolder(t *testing.T) {
	t.Parallel()
	a := newAudience(t)
	a.join(a.held.InstanceID)
	a.waits("first", 1)
	a.waits("second", 2)
	ask := func(turn *leaseclient.Turn) (pause time.Duration, holderHears string) {
		job := acquireRequest(a.id, "waiter")
		job.Brief, job.Turn = true, turn
		_, err := a.Acquire(t.Context(), job)
		require.ErrorIs(t, err, leaseclient.ErrWaitKnown)
		return leaseclient.AsError(err).RetryAfter, a.hearing()[a.held.InstanceID]
	}

	pause, heard := ask(a.turn("second", 2))
	assert.Equal(t, time.Second, pause)
	assert.Empty(t, heard)

	for _, turn := range []*leaseclient.Turn{a.turn("first", 1), a.turn("without a place", 3)} {
		pause, heard = ask(turn)
		assert.LessOrEqual(t, pause, 500*time.Millisecond, turn.Waiter)
		assert.Equal(t, "contended", heard, turn.Waiter)
	}
}
