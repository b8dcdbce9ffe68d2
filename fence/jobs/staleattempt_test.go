package jobs_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func TestNoLocalRetryWhileLeaseHistoryIsUnknown(t *testing.T) {
	runScripted(t, "an outage", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		s.latestOfOthers = func() (string, error) { return "", errOutage }
		j := s.add("a")
		for range 2 {
			require.ErrorIs(t, s.awaitFor(j, tick), errOutage, "each attempt asks, and fails with the question")
		}
		assert.Equal(t, 1, s.grants("a"), "a lease was acquired that may overtake the stale attempt of another replica")
		assert.Contains(t, s.table.Status()[1].Detail, "failed to acquire the lease: "+string(leaseclient.CodeUnavailable), "the status")
		s.latestOfOthers = nil
		s.timeToLease(j)
	})
}

func TestStaleAttemptTriggersTakeoverQuery(t *testing.T) {
	runScripted(t, "before a lease is acquired in vain", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		s.latestOfOthers = func() (string, error) { return "lease of another replica", nil }
		s.requireBlocked("a")
		advanceTime(time.Second)
		s.requireBlocked("a")
		assert.Equal(t, 1, s.grants("a"), "a lease was acquired")
		assert.Equal(t, []string{"a", "a"}, s.questions, "the other replica may have stopped")
	})
	runScripted(t, "once a second", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.ReleaseOnTimeout(s.deliver("a").Ref().LeaseID)
		advanceTime(tick)
		for _, c := range []struct {
			after     time.Duration
			questions int
		}{{0, 1}, {time.Second - 1, 1}, {1, 2}} {
			advanceTime(c.after)
			require.Error(t, s.awaitFor(s.add("a"), 0), "the stale attempt blocks its target")
			assert.Len(t, s.questions, c.questions, "the questions after another %v", c.after)
		}
	})
	for _, end := range []string{"earlier", "later"} {
		runScripted(t, "and may name the "+end+" end of a row that grows", byIdentity, func(t *testing.T, s *scriptedSidecar) {
			old := s.deliver("a")
			old.Abandon()
			s.latestOfOthers = func() (string, error) {
				ref, predecessor := s.grant("a")
				s.table.RecordGrant(ref, predecessor)
				s.table.RecordGrant(ref, predecessor) // a second notice changes nothing
				return map[string]string{"earlier": predecessor, "later": ref.LeaseID}[end], nil
			}
			s.deliver("a")
		})
	}
	runScripted(t, "for another target only after the repetition", atWorker, func(t *testing.T, s *scriptedSidecar) {
		old := s.deliver("a")
		old.RecordGracefulClose()
		old.Abandon()
		s.requireBlocked("b")
		assert.Empty(t, s.questions, "no answer would let the job through")
		s.deliver("a").Complete()
		s.deliver("b").Complete()
		advanceTime(time.Second)
		s.latestOfOthers = func() (string, error) { return "lease of another replica", nil }
		s.requireBlocked("b")
	})
}

func TestLaterJobsFollowARetryOnlyIfTheStaleAttemptIsPresumedStopped(t *testing.T) {
	resigns := func(_ *scriptedSidecar, j jobs.Job) { j.RecordGracefulClose(); j.Abandon() }
	neverAnswers := func(s *scriptedSidecar, j jobs.Job) { s.ReleaseOnTimeout(j.Ref().LeaseID); advanceTime(hold + tick) }
	for name, c := range map[string]struct {
		lose               func(*scriptedSidecar, jobs.Job)
		supervised, follow bool
	}{
		"the worker has resigned":         {resigns, false, true},
		"somebody can restart the worker": {resigns, true, false},
		"the channel has broken":          {func(_ *scriptedSidecar, j jobs.Job) { j.Abandon() }, false, false},
		"the worker never answers":        {neverAnswers, false, false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.table.SetSupervised(c.supervised)
			c.lose(s, s.deliver("a"))
			again := s.deliver("a")
			assert.Equal(t, "may still be running; the job was redelivered to the same worker", s.status("a").Detail,
				"the status during the retry")
			again.Complete()
			later, _ := s.try("a")
			assert.Equal(t, c.follow, later != nil, "the worker gets the next job")
			assert.Equal(t, c.follow, s.accepts("a", "", true), "its writes get a lease")
		})
	}
}

func TestWorkerThatSendsItsLeaseIDOnlySometimesIsNotTrusted(t *testing.T) {
	for _, writes := range []string{byIdentity, atWorker} {
		for name, sentLeaseID := range map[string][]bool{"named first": {true, false}, "named last": {false, true}} {
			runScripted(t, name, writes, func(t *testing.T, s *scriptedSidecar) {
				old := s.deliver("a")
				for _, names := range sentLeaseID {
					require.True(t, s.accepts("a", map[bool]string{true: old.Ref().LeaseID}[names], false), "the job writes")
				}
				old.Abandon()
				s.grantElsewhere("a")
				s.requireBlocked("a")

				s.table.RecordNewWorker()
				next := s.deliver("a")
				require.True(t, s.accepts("a", next.Ref().LeaseID, false), "the new worker names its lease")
				next.Abandon()
				s.grantElsewhere("a")
				s.deliver("a")
			})
		}
	}
	runScripted(t, "a lease that is no job's does not count", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		old := s.deliver("a")
		s.table.ByID("other")
		h, err := s.Acquire(t.Context(), fence.PoolRequest{Identity: identity("a")})
		require.NoError(t, err, "another lease of the target")
		s.table.ByID(h.Ref().LeaseID)
		old.Abandon()
		s.grantElsewhere("a")
		s.requireBlocked("a")
	})
	runScripted(t, "nor does a write before the job has begun", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		old := s.add("a")
		s.accepts("a", "", false)
		s.timeToLease(old)
		s.accepts("a", old.Ref().LeaseID, false)
		old.Abandon()
		s.grantElsewhere("a")
		s.deliver("a")
	})
}

func TestWriteThatMayComeFromAStaleAttemptUsesItsLease(t *testing.T) {
	anyTarget := func(id leaseclient.Identity) bool { return id.TargetID != "" }
	runScripted(t, "also when the job is lost while the write acquires", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		old := s.deliver("a")
		s.acquiring = old.Abandon
		h, err := s.table.Acquire(t.Context(), fence.PoolRequest{Identity: identity("a"), ForWrite: true})
		require.NoError(t, err, "the write's lease")
		assert.Equal(t, old.Ref(), h.Ref(), "the write's lease")
		_, held := <-h.Lost()
		assert.False(t, held, "the lease is lost")
		assert.Error(t, s.latest["a"].Err(), "the lease that was acquired in vain is released")
	})
	runScripted(t, "and any other write gets the pool's answer", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		assert.True(t, s.accepts("a", "", true), "a free target")
		_, err := s.table.Acquire(t.Context(), fence.PoolRequest{Identity: identity("revoked")})
		assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err), "a refusal")
	})
	runScripted(t, "beside that of the job at the worker", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		a, b := s.deliver("a"), s.deliver("b")
		a.Abandon()
		b.Abandon()
		assert.Equal(t, []leaseclient.Ref{a.Ref()}, s.table.RecordWriteAtWorker("", anyTarget), "one stale attempt is enough for the refusal")
		assert.Equal(t, []leaseclient.Ref{b.Ref()}, s.table.RecordWriteAtWorker(b.Ref().LeaseID, anyTarget), "a write that names its lease")
		c := s.deliver("c")
		assert.Equal(t, []leaseclient.Ref{c.Ref()}, s.table.RecordWriteAtWorker("", onlyKey("c")), "a write that fits one job")
		assert.False(t, c.NeedsRetry(), "that write disturbs its job")
		assert.Equal(t, []leaseclient.Ref{c.Ref(), a.Ref(), b.Ref()}, s.table.RecordWriteAtWorker("", anyTarget), "a write that fits all")
		assert.True(t, c.NeedsRetry(), "the refused write may be that of the job at the worker")
	})
	runScripted(t, "also when the job is overdue", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		a := s.deliver("a")
		s.ReleaseOnTimeout(a.Ref().LeaseID)
		advanceTime(hold + tick)
		b := s.deliver("b")
		assert.Equal(t, []leaseclient.Ref{b.Ref(), a.Ref()}, s.table.RecordWriteAtWorker("", anyTarget), "the leases of the write")
	})
	runScripted(t, "but not without a stale attempt", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		b, c := s.deliver("b"), s.deliver("c")
		assert.Len(t, s.table.RecordWriteAtWorker("", anyTarget), 2, "the write fits two jobs at the worker")
		assert.False(t, b.NeedsRetry() || c.NeedsRetry(), "no stale attempt is the cause, so another run would not help")
	})
	const lastAlternative = `identity: {target_id: ["{doc.target}", "{in_hand}"]}`
	for name, c := range map[string]struct {
		fits func(leaseclient.Identity) bool
		bars bool
	}{"a write for one target": {onlyKey("a"), false}, "a write that fits two": {anyTarget, true}} {
		runScripted(t, name, lastAlternative, func(t *testing.T, s *scriptedSidecar) {
			a := s.deliver("a")
			s.deliver("b")
			s.table.RecordWriteAtWorker("", c.fits)
			a.Abandon()
			_, err := s.try("c")
			assert.Equal(t, c.bars, errors.Is(err, jobs.ErrBlockedByStaleAttempt), "the stale attempt blocks other targets")
		})
	}
}

func TestStaleAttemptBlocksOnlyItsOwnWorker(t *testing.T) {
	runScripted(t, "at the worker", atWorker, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		assert.Zero(t, s.timeToLease(s.addWith("b", func(r *jobs.Request) { r.MayUse = onlyKey("b") })), "the wait of another worker")
	})
}

func TestWaitingJobStartsOnceAStaleAttemptStopsBlocking(t *testing.T) {
	for name, end := range map[string]func(*scriptedSidecar, jobs.Job){
		"the worker answers":      func(_ *scriptedSidecar, j jobs.Job) { j.Complete() },
		"the worker stops it":     func(s *scriptedSidecar, j jobs.Job) { s.table.RecordStopped(j.Ref().LeaseID, onlyKey("a")) },
		"the worker is restarted": func(s *scriptedSidecar, _ jobs.Job) { s.table.RecordNewWorker() },
	} {
		runScripted(t, name, atWorker, func(t *testing.T, s *scriptedSidecar) {
			old := s.deliver("a")
			s.ReleaseOnTimeout(old.Ref().LeaseID)
			advanceTime(tick)
			assert.Equal(t, jobs.Status{
				State: jobs.Lost, Reason: jobs.ReasonStaleRunning, Identity: identity("a"), LeaseID: old.Ref().LeaseID,
				Detail: "may still be running; later jobs are blocked until the worker acknowledges this job or is restarted",
			}, s.status("a"), "the status of the stale attempt")
			result := s.awaits(s.addWith("b", func(r *jobs.Request) { r.NoPrefetch = false }))
			s.table.RecordStopped("other", nil)
			require.True(t, s.table.MayHaveRunningJob() && len(result) == 0, "the stale attempt is in the way")
			end(s, old)
			advanceTime(0)
			assert.Len(t, result, 1, "the job of the other target has its lease")
		})
	}
}

func TestJobThatItsWorkerHasStoppedEndsWithItsChannel(t *testing.T) {
	runScripted(t, "the worker's word comes first", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("other")
		j := s.deliver("a")
		s.table.RecordStopped(j.Ref().LeaseID, nil)
		assert.Equal(t, jobs.InHand, s.status("a").State, "the job can still be acknowledged")
		j.Abandon()
		assert.Len(t, s.table.Status(), 1, "the jobs that are left")
		assert.True(t, s.table.MayHaveRunningJob(), "the other job is at the worker")
	})
}

func TestOnlyTheFirstEndOfAJobCounts(t *testing.T) {
	runScripted(t, "done", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		j.Complete()
		j.Complete()
		j.Abandon()
		assert.False(t, s.table.MayHaveRunningJob() || j.ScheduleRetry(), "the job may run")
	})
	runScripted(t, "abandoned", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		j.Abandon()
		advanceTime(time.Second)
		j.Abandon()
		assert.False(t, j.ScheduleRetry(), "the job runs again")
		assert.EqualValues(t, 59_000, s.status("a").RemainingMS, "the rest of the wait")
		assert.Contains(t, s.status("a").Detail, "`fencerider begin`", "the status")
		s.deliver("b").Abandon()
		assert.Equal(t, 1, s.logs.FilterMessageSnippet("this worker has no supervisor").Len(), "the warnings")
	})
}

func TestSupervisedWorkerHasTimeToAckAStaleAttempt(t *testing.T) {
	runScripted(t, "ten seconds", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.table.SetSupervised(true)
		old := s.deliver("a")
		s.grantElsewhere("a")
		require.Error(t, s.awaitFor(s.add("a"), 0), "the stale attempt is in the way")
		advanceTime(10*time.Second - 1)
		assert.False(t, s.table.RestartDue(), "a restart within the time")
		advanceTime(1)
		assert.True(t, s.table.RestartDue(), "a restart afterwards")
		assert.Contains(t, s.status("a").Detail, "the worker will be restarted", "the status")
		old.Abandon()
		assert.Zero(t, s.logs.FilterMessageSnippet("this worker has no supervisor").Len(), "the warnings")

		other := s.awaits(s.add("b"))
		require.Empty(t, other, "a job is handed out before the restart")
		s.table.SetSupervised(false)
		advanceTime(0)
		assert.Len(t, other, 1, "the job follows when the supervisor is gone")
	})
}

func TestEndOfAProcessEndsOnlyTheJobsOfEndedChannels(t *testing.T) {
	runScripted(t, "within a quarter of a second", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		gone, alive := process{make(chan struct{})}, process{make(chan struct{})}
		of := func(key string, p process) jobs.Job {
			j := s.addWith(key, func(r *jobs.Request) { r.Process = func() jobs.Process { return p } })
			s.timeToLease(j)
			return j
		}
		of("abandoned", gone).Abandon()
		of("of another process", alive).Abandon()
		s.ReleaseOnTimeout(of("on an open channel", gone).Ref().LeaseID)
		advanceTime(tick)
		close(gone.ended)
		advanceTime(200 * time.Millisecond)
		assert.Len(t, s.table.Status(), 3, "processes are checked at every tick")
		advanceTime(tick)
		assert.Len(t, s.table.Status(), 2, "the jobs that are left")
	})
}

func TestNextProcessKnowsEveryChangeOfAStaleAttempt(t *testing.T) {
	runScripted(t, "the end of its channel", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		s.ReleaseOnTimeout(j.Ref().LeaseID)
		advanceTime(time.Second)
		j.Abandon()
		advanceTime(10 * time.Second)
		s.crash()
		assert.EqualValues(t, 50_000, s.status("a").RemainingMS, "the rest of the wait")
	})
	runScripted(t, "a later lease of this sidecar", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		advanceTime(time.Second)
		s.table.RecordGrant(s.grant("a"))
		advanceTime(tick)
		s.crash()
		s.deliver("a")
	})
	runScripted(t, "a pause of the machine", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		advanceTime(10 * time.Second)
		s.clock.Suspend(5 * time.Second)
		advanceTime(tick)
		s.crash()
		assert.EqualValues(t, 50_000, s.status("a").RemainingMS, "the pause does not count")
	})
	runScripted(t, "its repetition", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		s.deliver("a").Complete()
		advanceTime(tick)
		s.crash()
		s.requireBlocked("a")
	})
	runScripted(t, "beside a job that is not saved", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.timeToLease(s.addWith("a", func(r *jobs.Request) { r.Decision.StaleAttempt = policy.EndsWithChannel }))
		j := s.deliver("b")
		s.crash()
		assert.Len(t, s.table.Status(), 1, "the stale attempts")
		ref, _ := s.table.Held(identity("b"))
		assert.Equal(t, j.Ref(), ref, "a late write presents the old lease")
	})
}

func TestClosedTableDeliversNoJob(t *testing.T) {
	runScripted(t, "the next process would not know of it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.table.Close()
		_, err := s.try("a")
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "the error")
	})
}

func TestJobIsSavedWhenItBeginsAndWhenItEnds(t *testing.T) {
	runScripted(t, "and not in between", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		advanceTime(time.Second)
		j.Complete()
		advanceTime(time.Second)
		s.set(func() { assert.Equal(t, 2, s.saves, "the writes of the state file") })
		s.crash()
		assert.False(t, s.table.MayHaveRunningJob(), "the next process takes the job for lost")
	})
}

func TestLocalRetryUnblocksOnlyWhatItMust(t *testing.T) {
	runScripted(t, "nothing where the worker names its lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.rule = policy.SendsLeaseID
		s.deliver("a").Abandon()
		s.deliver("a")
		assert.False(t, s.accepts("a", "", false), "a write that names no lease gets the new one")
	})
	runScripted(t, "other targets at once, until the next loss", atWorker, func(t *testing.T, s *scriptedSidecar) {
		old := s.deliver("a")
		old.RecordGracefulClose()
		old.Abandon()
		b := s.addWith("b", func(r *jobs.Request) { r.NoPrefetch = false })
		result := s.awaits(b)
		again := s.deliver("a")
		advanceTime(0)
		require.Empty(t, result, "the other target has a lease during the repetition")
		again.Complete()
		advanceTime(0)
		require.Len(t, result, 1, "the other target has a lease after the repetition")
		require.True(t, b.Deliver(), "the worker gets the job")
		b.Abandon()
		s.requireBlocked("a")
	})
}

func TestJobThatCannotStartHereKeepsNoLaterOneWaiting(t *testing.T) {
	runScripted(t, "a stale attempt blocks it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		s.grantElsewhere("a")
		s.awaits(s.add("a"))
		s.rule = policy.SendsLeaseID
		s.deliver("a")
	})
	runScripted(t, "its lease was taken away", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		for _, digest := range []string{"1", "2"} {
			err := s.awaitFor(s.addWith("revoked", func(r *jobs.Request) { r.Digest = digest }), tick)
			assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err), "job %s asks the pool", digest)
		}
	})
}

func TestStaleAttemptHasStoppedOnlyAfterASignOfItsEnd(t *testing.T) {
	runScripted(t, "its time limit is none", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		stalled := s.deliver("a")
		stalled.Abandon()
		advanceTime(3 * hold)
		require.False(t, s.table.MayHaveRunningJob(), "the table waits for the job")
		assert.False(t, stalled.Stopped(), "after the time limit")

		killed := s.deliver("b")
		killed.Abandon()
		s.table.RecordNewWorker()
		assert.True(t, killed.Stopped(), "after a restart of the worker")
	})
	runScripted(t, "a day on an open channel is none", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		stalled := s.deliver("a")
		s.grantElsewhere("a")
		advanceTime(time.Second)
		s.clock.Suspend(24 * time.Hour)
		advanceTime(3 * hold)
		require.Empty(t, s.table.Status(), "the table waits for the job")
		assert.False(t, stalled.Stopped())
	})
}

// sharedLeasePool is a pool that gives all jobs its first lease.
type sharedLeasePool struct {
	*scriptedSidecar
	first fence.Handle
}

func (p *sharedLeasePool) Acquire(ctx context.Context, r fence.PoolRequest) (_ fence.Handle, err error) {
	if p.first == nil {
		p.first, err = p.scriptedSidecar.Acquire(ctx, r)
	}
	return p.first, err
}

func TestJobsThatShareALeaseTimeOutTogether(t *testing.T) {
	runScripted(t, "so each gets more time", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		reruns := s.countRetries()
		s.opts.Pool = &sharedLeasePool{scriptedSidecar: s}
		s.crash()
		var all []jobs.Job
		for _, digest := range []string{"1", "2"} {
			j := s.table.Add(jobs.Request{Decision: policy.Decision{Identity: identity("a")}, Digest: digest})
			s.timeToLease(j)
			all = append(all, j)
		}

		advanceTime(hold + time.Second)
		for _, j := range all {
			j.Abandon()
		}

		assert.Equal(t, []jobs.RetryCause{jobs.TimeExceeded, jobs.TimeExceeded}, *reruns)
	})
}

func TestStatusAsksForNoRestartOfAWorkerThatSendsItsLeaseIDs(t *testing.T) {
	runScripted(t, "on an open channel and a closed one", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		const harmless = "may still run; its writes name the lost lease, so they are refused"
		old := s.deliver("a")
		s.table.ByID(old.Ref().LeaseID)

		s.ReleaseOnTimeout(old.Ref().LeaseID)
		advanceTime(tick)
		assert.Equal(t, harmless, s.status("a").Detail)

		old.Abandon()
		assert.Equal(t, harmless, s.status("a").Detail)
	})
}

func TestOnlyItsOwnMessageRetriesAJobOfTheStateFile(t *testing.T) {
	runScripted(t, "the next job waits", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.timeToLease(s.delivers("1"))
		s.crash()
		s.crash()

		require.ErrorIs(t, s.awaitFor(s.delivers("2"), time.Second), jobs.ErrBlockedByStaleAttempt)

		assert.Equal(t, 1, s.grants("a"), "leases of the target")
	})
	runScripted(t, "the retry begins", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.timeToLease(s.delivers("1"))
		s.crash()

		assert.NoError(t, s.awaitFor(s.redelivers("1"), time.Second))
	})
	runScripted(t, "an older file has no digest", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.timeToLease(s.delivers(""))
		s.crash()

		assert.NoError(t, s.awaitFor(s.redelivers("1"), time.Second))
	})
}
