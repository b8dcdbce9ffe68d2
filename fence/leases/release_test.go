package leases

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

const earlyRelease = "its accepted writes are still pending"

func TestReleaseOfAJobsLeaseWaitsForTheCommitLog(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		j := s.job(policy.Decision{})
		open := s.begin(j.Ref())
		j.Complete()
		s.requireLeaseAfter(2*time.Second, "a", "1 active")
		s.gate.End(open, leaseclient.OutcomeConfirmed)
		s.requireLeaseAfter(time.Second, "a", "1 released")
		assert.Equal(t, []string{"release of a"}, s.happened(), "the audit has one release")
		assert.Zero(t, s.logs.FilterLevelExact(zap.WarnLevel).Len(), "warnings")
	})
}

func TestReleaseWaitsForTheCommitLogOnlyUpToItsBound(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.opts.DrainTimeout = time.Second
		h := s.write("a")
		s.begin(h.Ref())
		h.Release(fence.LingerNone)
		s.requireLeaseAfter(time.Second-time.Millisecond, "a", "1 active")
		s.requireLeaseAfter(time.Millisecond, "a", "1 released")
		assert.Equal(t, 1, s.logged(earlyRelease), "warnings")
	})
}

func TestReleaseIsRepeatedTwiceASecondWhileThatCanHelp(t *testing.T) {
	for code, want := range map[leaseclient.Code]int{leaseclient.CodeUnavailable: 4, leaseclient.CodeAccessDenied: 1} {
		watching(t, func(t *testing.T, s *watched) {
			s.store.onRelease = func(func() error) error { return &leaseclient.Error{Code: code} }
			s.write("a").Release(fence.LingerNone)
			passes(time.Second)
			assert.Len(t, s.happened(), want, "the attempts after %s", code)
			assert.Equal(t, want, s.logged("failed to release"), "the warnings after %s", code)
		})
	}
}

func TestReleaseAllTriesEachLeaseOnce(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		leaving := s.write("leaving")
		s.begin(leaving.Ref())
		leaving.Release(fence.LingerNone)
		s.keeps("held")
		lost := s.Keeper(s.keeps("lost").LeaseID)
		passes(0)
		lost.Stop(leaseclient.LossExpired)
		s.ReleaseAll(t.Context())
		assert.ElementsMatch(t, []string{"release of leaving", "release of held"}, s.happened(), "the releases")
		passes(time.Minute)
		assert.Empty(t, s.happened(), "the leaving lease is released again")

		id := s.keeps("a").LeaseID
		s.store.link.SetDown(true)
		s.ReleaseAll(t.Context())
		assert.Equal(t, ended, s.stepOf(id), "a lease whose release has failed")
	})
}

func TestReleaseAllReleasesALeaseThatIsBeingGranted(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		ctx, cancel := context.WithTimeout(t.Context(), roundTrip/2)
		defer cancel()
		_, err := s.Acquire(ctx, fence.PoolRequest{Identity: identityOf("a")})
		require.Error(t, err, "the caller gives up before the grant")

		s.ReleaseAll(t.Context())

		assert.Contains(t, s.happened(), "release of a")
	})
}

func TestReleaseAllDoesNotWaitForAReleaseBeyondItsContext(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.store.onRelease = func(ask func() error) error { time.Sleep(time.Second / 2); return ask() } // virtual time
		s.write("a").Release(fence.LingerNone)
		passes(0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/10)
		defer cancel()
		start := time.Now()
		s.ReleaseAll(ctx)
		assert.Equal(t, time.Second/10, time.Since(start), "the time of ReleaseAll")
		s.requireLeaseAfter(time.Second, "a", "1 released")
	})
}

// commitLog answers how many commits are in flight. A negative number is an error, and the last answer is repeated.
type commitLog struct {
	leaseclient.Invalidator
	answers []int
	asked   int
}

func (l *commitLog) InFlight(context.Context, leaseclient.Identity, time.Time) (int, error) {
	l.asked++
	n := l.answers[0]
	if len(l.answers) > 1 {
		l.answers = l.answers[1:]
	}
	if n < 0 {
		return 0, errors.New("no answer")
	}
	return n, nil
}

func TestDrainReturnsTheLastReplyOfTheStore(t *testing.T) {
	for name, c := range map[string]struct {
		answers []int
		left    int
	}{
		"the log becomes empty":     {[]int{2, -1, 1, 0}, 0},
		"commits stay":              {[]int{3, 2}, 2},
		"the store stops answering": {[]int{2, -1}, 2},
		"the store never answers":   {[]int{-1}, -1},
	} {
		synctest.Test(t, func(t *testing.T) {
			start, log := time.Now(), &commitLog{answers: c.answers}
			assert.Equal(t, c.left, Drain(t.Context(), log, identityOf("a"), time.Minute, time.Second), name)
			assert.Less(t, log.asked, 600, "%s: the questions in a minute", name)
			assert.Equal(t, c.left != 0, time.Since(start) == time.Minute, "%s: Drain waits until its limit", name)
		})
	}
}

func TestStateFileListsLeasesToResumeOrRelease(t *testing.T) {
	withStateFile(t, func(t *testing.T, s *watched, file *state.File) {
		s.opts.MaxLeases = 10
		s.Keep(s.grant("adopted"), KeepOptions{Origin: Adopted})
		own := s.keeps("own")
		s.write("pooled")
		s.Keep(s.grant("sealed"), KeepOptions{HandOver: func(<-chan struct{}, func()) bool { return false }})
		require.Equal(t, []string{"own", "pooled", "sealed"}, savedKeys(file), "the leases in the file")
		s.Bind(own.LeaseID, x)
		passes(0)
		for _, l := range file.Leases() {
			isOwn := l.LeaseID == own.LeaseID
			assert.Equal(t, !isOwn, l.Pooled, "the next process releases the lease of %s", l.Identity.TargetID)
			assert.Equal(t, isOwn, l.Bound, "the lease of %s is bound", l.Identity.TargetID)
		}
		s.ReleaseAll(t.Context())
		assert.Empty(t, savedKeys(file), "the leases after a shutdown")
		assert.Zero(t, s.logged("state file"), "warnings")
	})
}

func TestLeaseOfAJobIsSavedWithTheJobOrAtTheNextCheck(t *testing.T) {
	withStateFile(t, func(t *testing.T, s *watched, file *state.File) {
		h := s.uses(fence.PoolRequest{})
		assert.Empty(t, savedKeys(file), "the lease costs a write of its own")
		passes(100 * time.Millisecond)
		assert.Equal(t, []string{"a"}, savedKeys(file), "the leases after the next check")
		h.Release(fence.LingerNone)
		passes(100 * time.Millisecond)
		require.Empty(t, savedKeys(file), "the leases after the release")

		h = s.uses(fence.PoolRequest{})
		s.Save()
		assert.Equal(t, []string{"a"}, savedKeys(file), "the leases after Save")
		h.Release(fence.LingerNone)

		s.job(policy.Decision{})
		assert.Equal(t, []string{"a"}, savedKeys(file), "the leases together with a job")
		s.crash()
		assert.Equal(t, jobs.Lost, s.another(file).jobs.Status()[0].State, "the job in the next process")
	})
}

// restarts starts the next process with one lease of the target "a" in its state file.
func (w *watched) restarts(file *state.File, change func(*state.Lease)) (next *watched, leaseID string) {
	saved := w.stateOf(w.grant("a").Lease, false)
	change(&saved)
	w.crash()
	require.NoError(w.t, file.Change(map[string]*state.Lease{saved.LeaseID: &saved}, nil), "write the state file")
	return w.another(file).watched(), saved.LeaseID
}

func TestSavedLeaseHandlingAfterRestart(t *testing.T) {
	for name, c := range map[string]struct {
		change      func(*watched, *state.Lease)
		events      []string
		log, atLast string
	}{
		"it is held": {func(*watched, *state.Lease) {},
			[]string{"renewal of a with a TTL of 30s in 1ms"}, "resumed a lease", "1 active"},
		"no worker has asked for it": {func(_ *watched, l *state.Lease) { l.Pooled = true },
			[]string{"release of a"}, "released a lease", "1 released"},
		"the store does not know it": {func(_ *watched, l *state.Lease) { l.Token++ },
			[]string{"renewal of a with a TTL of 0s in 1ms fails"}, "cannot resume", "1 active"},
		"it cannot be released": {func(_ *watched, l *state.Lease) { l.Pooled, l.Token = true, 2 },
			[]string{"release of a fails"}, "cannot resume", "1 active"},
		"it has run out": {func(s *watched, l *state.Lease) { l.End = s.opts.Clock.Boot() }, nil, "has expired", "1 active"},
		"it is another principal's": {func(_ *watched, l *state.Lease) { l.PrincipalID = "other" },
			nil, "another principal", "1 active"},
	} {
		withStateFile(t, func(t *testing.T, s *watched, file *state.File) {
			s, id := s.restarts(file, func(l *state.Lease) { c.change(s, l) })
			s.changeStore(changedStore{renewing: func() { time.Sleep(time.Millisecond) }}) // virtual time
			s.Resume(t.Context())
			assert.Equal(t, c.events, s.happened(), "%s: the audit", name)
			assert.Equal(t, 1, s.logged(c.log), "%s: the log", name)
			assert.Equal(t, 1, s.logged("the previous sidecar"), "%s: the lines about the lease", name)
			assert.False(t, s.Recovering(id), "%s: the lease waits for recovery", name)
			assert.Equal(t, name == "it is held", s.Count() == 1 && len(savedKeys(file)) == 1, "%s: the lease is kept", name)
			s.requireLeaseAfter(0, "a", c.atLast)
		})
	}
}

func TestLeaseStaysInTheStateFileUntilTheStoreHasDecided(t *testing.T) {
	withStateFile(t, func(t *testing.T, s *watched, file *state.File) {
		s, id := s.restarts(file, func(l *state.Lease) { l.Pooled = true })
		s.store.onRelease = func(func() error) error { return &leaseclient.Error{Code: leaseclient.CodeUnavailable} }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second+time.Millisecond)
		defer cancel()
		s.Resume(ctx)
		assert.Len(t, s.happened(), 3, "the attempts in a second")
		assert.True(t, s.Recovering(id) && !s.Recovering("other"), "only this lease waits for recovery")

		lost := &leaseclient.Error{Code: leaseclient.CodeLost}
		_, err := s.Gate(failingGate{err: lost}).Begin(t.Context(), leaseclient.Ref{LeaseID: id}, nil)
		assert.Same(t, lost, err, "the sidecar knows no cause")
		s.ReleaseAll(t.Context())
		assert.Equal(t, []string{"a"}, savedKeys(file), "the leases after a shutdown")
	})
}

func TestFinishAsksTheStoreOnlyAboutAHeldLeaseOfThePool(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		lost := s.uses(fence.PoolRequest{}).Ref().LeaseID
		s.Keeper(lost).Stop(leaseclient.LossExpired)
		for _, id := range []string{"unknown", lost, s.keeps("own").LeaseID} {
			assert.False(t, s.ReleaseFinished(t.Context(), id), "the lease %s is released", id)
		}
	})
}

func TestFinishRepeatsAnUnconfirmedReleaseWhileThatCanHelp(t *testing.T) {
	for then, most := range map[leaseclient.Code]int{leaseclient.CodeUnavailable: 20, leaseclient.CodeLost: 2} {
		watching(t, func(t *testing.T, s *watched) {
			id := s.uses(fence.PoolRequest{}).Ref().LeaseID
			attempts, code := 0, leaseclient.CodeOutcomeUnknown
			s.store.onRelease = func(func() error) error {
				defer func() { attempts, code = attempts+1, then }()
				require.Less(t, attempts, most, "the attempts after %s", then)
				return &leaseclient.Error{Code: code}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*s.opts.Deadline)
			defer cancel()
			assert.False(t, s.ReleaseFinished(ctx, id), "the lease is released")
			assert.Equal(t, then == leaseclient.CodeUnavailable, ctx.Err() != nil, "Finish tries until its context ends")
			before := attempts
			assert.False(t, s.ReleaseFinished(t.Context(), id), "the second call releases the lease")
			assert.Equal(t, before, attempts, "the second call asks the store")
		})
	}
}

func TestEachOfManyLeasesEndsWithItsOwnWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLivenessFixture()
		want := map[string]leaseclient.LossReason{}
		for n := range 20 {
			id := func(kind string) string { return fmt.Sprint(kind, n) }
			l.bind(id("gone"), x, yes)
			l.bind(id("connected"), y, yes)
			for kind, heartbeat := range map[string]time.Duration{"silent": time.Second, "in time": time.Second + 1} {
				require.NoError(t, l.register(id(kind), heartbeat, false, nil), "tie a lease")
				l.start(id(kind), false)
			}
			want[id("gone")], want[id("silent")] = leaseclient.LossWorkerGone, leaseclient.LossWorkerSilent
		}
		l.connClosed(x)
		l.pass(time.Second)
		assert.Equal(t, want, l.takeToRelease(), "the leases that end")
	})
}

func TestOnlyAPauseOfTheSidecarGivesAWorkerMoreTime(t *testing.T) {
	for late, silent := range map[time.Duration]bool{time.Second: true, time.Second + 1: false} {
		synctest.Test(t, func(t *testing.T) {
			l := newLivenessFixture()
			require.NoError(t, l.register("a", time.Second, false, nil), "tie a lease")
			l.start("a", false)
			l.c.Suspend(livenessCheckInterval + late)
			l.check()
			assert.Equal(t, silent, len(l.takeToRelease()) > 0, "the lease ends after a check that is %v late", late)
		})
	}
}

func TestHeartbeatDoesNotShortenTheTimeToBindAgain(t *testing.T) {
	l := newLivenessFixture()
	require.NoError(t, l.register("a", 0, true, nil), "tie a lease")
	l.start("a", true)
	l.recordHeartbeat("a")
	l.pass(time.Second)
	assert.Empty(t, l.takeToRelease(), "the leases that end")
}

func TestLastOutcomesOfAJobReachTheStoreWithoutItsLease(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		j := s.job(policy.Decision{})
		s.gate.End(s.begin(j.Ref()), leaseclient.OutcomeConfirmed)
		s.store.onRelease = func(func() error) error { return &leaseclient.Error{Code: leaseclient.CodeLost} }
		j.Complete()
		passes(time.Second)
		left, err := s.store.InFlight(t.Context(), identityOf("a"), newCall().Deadline)
		require.NoError(t, err, "ask for the commits")
		assert.Zero(t, left, "the commits in the log")
	})
}

func TestPoolDoesNotLookUpLeaseItReleased(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		s.changeStore(changedStore{history: &leaseclient.Error{Code: leaseclient.CodeUnavailable}})
		s.write("a").Release(fence.LingerNone)
		assert.EqualValues(t, 2, s.write("a").Ref().Token, "the token of the next write")
	})
}
