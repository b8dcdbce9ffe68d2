package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// startInterruptible delivers j, which a library announces and which writes without its lease ID.
func (s *scriptedSidecar) startInterruptible(j jobs.Job) jobs.Job {
	s.timeToLease(j)
	s.table.RecordInterruptible(j.Ref().LeaseID, nil)
	require.True(s.t, s.accepts("a", "", false))
	return j
}

// interrupt breaks j's channel, and has the library report the attempt as stopped.
func (s *scriptedSidecar) interrupt(j jobs.Job) {
	j.Abandon()
	s.table.RecordStopped(j.Ref().LeaseID, nil)
}

func TestInterruptedAttemptHoldsBackLaterJobsOfItsKey(t *testing.T) {
	lose := func(s *scriptedSidecar, j jobs.Job) { s.ReleaseOnTimeout(j.Ref().LeaseID) }
	report := func(s *scriptedSidecar, j jobs.Job) { s.table.RecordStopped(j.Ref().LeaseID, nil) }
	requeue := func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Complete() }
	closeChannel := func(_ *scriptedSidecar, j jobs.Job) { j.Abandon() }
	retryHere := func(_ *scriptedSidecar, j jobs.Job) { j.ScheduleRetry(); j.Abandon() }

	for name, steps := range map[string][]func(*scriptedSidecar, jobs.Job){
		"the report comes first":             {lose, report, requeue},
		"the requeue comes first":            {lose, requeue, report},
		"the sidecar retries the job":        {lose, retryHere, report},
		"the channel closes":                 {closeChannel, report},
		"the library notices the loss first": {report, closeChannel},
	} {
		for _, writes := range []string{byIdentity, atWorker} {
			runScripted(t, name, writes, func(t *testing.T, s *scriptedSidecar) {
				s.table.SetSupervised(true)
				first := s.startInterruptible(s.delivers("1"))
				for _, step := range steps {
					step(s, first)
				}

				retry := s.redelivers("1")
				s.timeToLease(retry)
				assert.True(t, s.accepts("a", "", false), "the retry writes")
				retry.Complete()

				next := s.delivers("2")
				err := s.awaitFor(next, hold-time.Second-time.Since(s.start))
				require.ErrorIs(t, err, jobs.ErrBlockedByStaleAttempt)
				assert.ErrorIs(t, err, jobs.ErrKeyStalled)
				assert.False(t, s.accepts("a", "", false), "the leftover thread writes")
				assert.False(t, s.table.RestartDue())
				assert.Equal(t, jobs.DetailLeftover+"; this worker receives no later jobs for the key for another 1s", s.status("a").Detail)
				assert.Equal(t, jobs.ReasonStaleLeftover, s.status("a").Reason)
				s.deliver("b").Complete()

				assert.InDelta(t, time.Second, s.timeToLease(next), float64(3*tick))
				assert.Len(t, s.table.Status(), 1)
				assert.Empty(t, s.alerts)
			})
		}
	}
}

func TestAttemptThatLeavesNoThreadHoldsBackNoJob(t *testing.T) {
	for name, play := range map[string]func(*scriptedSidecar){
		"no library has announced it": func(s *scriptedSidecar) {
			j := s.deliver("a")
			s.table.RecordInterruptible(j.Ref().LeaseID, func(leaseclient.Identity) bool { return false })
			s.accepts("a", "", false)
			s.interrupt(j)
		},
		"the worker sends lease IDs": func(s *scriptedSidecar) {
			j := s.deliver("a")
			s.table.RecordInterruptible(j.Ref().LeaseID, nil)
			s.accepts("a", j.Ref().LeaseID, false)
			s.interrupt(j)
		},
		"the library ends its process": func(s *scriptedSidecar) {
			j := s.startInterruptible(s.delivers("1"))
			s.table.SetStopDeadline(j.Ref().LeaseID, promisedStopTime, nil)
			s.interrupt(j)
		},
		"the policy vouches for the worker": func(s *scriptedSidecar) {
			s.rule = policy.SendsLeaseID
			s.interrupt(s.startInterruptible(s.delivers("1")))
		},
		"its lease stays valid anyway": func(s *scriptedSidecar) {
			s.set(func() { s.untimed = true })
			s.interrupt(s.startInterruptible(s.delivers("1")))
		},
		"it finishes": func(s *scriptedSidecar) { s.startInterruptible(s.delivers("1")).Complete() },
		"the worker is restarted": func(s *scriptedSidecar) {
			s.interrupt(s.startInterruptible(s.delivers("1")))
			require.True(s.t, s.table.MayHaveRunningJob())
			s.table.RecordNewWorker()
			s.startInterruptible(s.delivers("3")).Complete()
		},
		"the worker exits": func(s *scriptedSidecar) {
			p := process{make(chan struct{})}
			s.interrupt(s.startInterruptible(s.addWith("a", func(r *jobs.Request) { r.Process = func() jobs.Process { return p } })))
			advanceTime(hold / 2)
			close(p.ended)
			advanceTime(time.Second)
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			play(s)

			assert.Empty(t, s.table.Status())
			assert.Less(t, s.timeToLease(s.delivers("2")), time.Second)
		})
	}
}

func TestLeftoverHoldsBackJobs(t *testing.T) {
	runScripted(t, "that equal the finished retry", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.interrupt(s.startInterruptible(s.delivers("1")))
		s.startInterruptible(s.redelivers("1")).Complete()

		assert.ErrorIs(t, s.awaitFor(s.redelivers("1"), time.Second), jobs.ErrBlockedByStaleAttempt)
	})
	runScripted(t, "after a restart of the sidecar, once a write lacks the lease ID", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		leaseID := s.startInterruptible(s.delivers("1")).Ref().LeaseID
		s.crash()
		s.table.RecordInterruptible(leaseID, nil)
		s.table.RecordStopped(leaseID, nil)
		s.startInterruptible(s.redelivers("1")).Complete()

		assert.ErrorIs(t, s.awaitFor(s.delivers("2"), time.Second), jobs.ErrBlockedByStaleAttempt)
	})
	runScripted(t, "beyond a pause of the machine", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.interrupt(s.startInterruptible(s.delivers("1")))
		s.clock.Suspend(2 * hold)
		advanceTime(tick)

		assert.ErrorIs(t, s.awaitFor(s.delivers("2"), hold/2), jobs.ErrBlockedByStaleAttempt)
	})
	runScripted(t, "for a replica that is running the key", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.table.SetSupervised(true)
		s.interrupt(s.startInterruptible(s.delivers("1")))
		s.latestOfOthers = func() (string, error) { return "lease_of_another_replica", nil }

		next := s.delivers("2")
		assert.ErrorIs(t, s.awaitFor(next, time.Second), jobs.ErrNeedsOtherReplica)
		s.table.RecordQueueStalled(s.status("a").Identity)
		assert.ErrorIs(t, s.awaitFor(next, time.Second), jobs.ErrNeedsOtherReplica, "even if they stall the queue")
	})
	runScripted(t, "until they stall their queue", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.interrupt(s.startInterruptible(s.delivers("1")))
		retry, key := s.startInterruptible(s.redelivers("1")), s.status("a").Identity
		next := s.delivers("2")
		require.Error(t, s.awaitFor(next, time.Second))
		s.table.RecordQueueStalled(key) // the retry is the cause
		retry.Complete()
		require.ErrorIs(t, s.awaitFor(next, time.Second), jobs.ErrBlockedByStaleAttempt)

		s.table.RecordQueueStalled(key)

		assert.Less(t, s.timeToLease(next), time.Second)
	})
}
