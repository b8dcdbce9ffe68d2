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

// promisedStopTime is the time in which the worker of these tests stops a stale attempt.
const promisedStopTime = 7 * time.Second

// makeStaleWithStopDeadline breaks the channel of a run that its worker has promised to stop.
func (s *scriptedSidecar) makeStaleWithStopDeadline(within time.Duration) (leaseID string) {
	first := s.delivers("1")
	s.timeToLease(first)
	leaseID = first.Ref().LeaseID
	s.table.SetStopDeadline(leaseID, within, nil)
	first.Abandon()
	return leaseID
}

// requireWaitsHere checks that a job gets no lease for a time, and is not meant for another replica.
func (s *scriptedSidecar) requireWaitsHere(j jobs.Job, d time.Duration) {
	s.t.Helper()
	err := s.awaitFor(j, d)
	require.ErrorContains(s.t, err, "waiting for the worker to stop a stale attempt")
	require.NotErrorIs(s.t, err, jobs.ErrBlockedByStaleAttempt)
}

func TestRetryWaitsForAPromisedStop(t *testing.T) {
	for _, writes := range []string{byIdentity, atWorker} {
		runScripted(t, "until the report", writes, func(t *testing.T, s *scriptedSidecar) {
			leaseID := s.makeStaleWithStopDeadline(promisedStopTime)
			second := s.redelivers("1")

			s.requireWaitsHere(second, promisedStopTime-time.Second)
			assert.Equal(t, 1, s.grants("a"), "leases of the target")
			assert.False(t, s.accepts("a", "", false), "the stale attempt writes")

			s.table.RecordStopped(leaseID, nil)
			assert.NoError(t, s.awaitFor(second, tick))
		})
	}
	runScripted(t, "until the promised time, with no restart", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.table.SetSupervised(true)
		s.makeStaleWithStopDeadline(3 * promisedStopTime)

		second := s.redelivers("1")
		s.requireWaitsHere(second, 3*promisedStopTime-time.Second)

		assert.InDelta(t, time.Second, s.timeToLease(second), float64(2*tick))
		assert.False(t, s.table.RestartDue())
	})
	runScripted(t, "until the time limit at most, with no alert", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.makeStaleWithStopDeadline(2 * hold)

		second := s.redelivers("1")
		s.requireWaitsHere(second, hold-time.Second)

		assert.InDelta(t, time.Second, s.timeToLease(second), float64(2*tick))
		assert.Empty(t, s.alerts)
	})
	runScripted(t, "beyond a very short time limit", byIdentity, func(_ *testing.T, s *scriptedSidecar) {
		s.opts.JobTimeout = 3 * time.Second
		s.crash()
		s.makeStaleWithStopDeadline(promisedStopTime)

		s.requireWaitsHere(s.redelivers("1"), promisedStopTime-time.Second)
	})
	runScripted(t, "beyond a pause of the machine", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.makeStaleWithStopDeadline(promisedStopTime)
		s.clock.Suspend(2 * promisedStopTime)
		advanceTime(tick)

		second := s.redelivers("1")
		s.requireWaitsHere(second, promisedStopTime-time.Second)

		assert.InDelta(t, time.Second, s.timeToLease(second), float64(3*tick))
	})
	runScripted(t, "after earlier writes with names", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		earlier := s.deliver("b")
		require.True(t, s.accepts("b", earlier.Ref().LeaseID, false))
		earlier.Complete()
		s.makeStaleWithStopDeadline(promisedStopTime)

		s.requireWaitsHere(s.redelivers("1"), time.Second)
	})
	runScripted(t, "that a restarted sidecar hears late", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		leaseID := s.makeStaleWithStopDeadline(promisedStopTime)
		s.crash()
		second := s.redelivers("1")
		require.NoError(t, s.awaitFor(second, time.Second))

		s.table.SetStopDeadline(leaseID, promisedStopTime, nil)

		assert.False(t, second.Deliver())
		s.requireWaitsHere(second, time.Second)
	})
}

func TestStopDeadlineDelaysNoOtherJob(t *testing.T) {
	runScripted(t, "of another target", byIdentity, func(_ *testing.T, s *scriptedSidecar) {
		s.table.SetSupervised(true)
		s.makeStaleWithStopDeadline(promisedStopTime)

		s.deliver("b")
	})
	runScripted(t, "under names_lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.rule = policy.SendsLeaseID
		s.makeStaleWithStopDeadline(promisedStopTime)

		assert.Less(t, s.timeToLease(s.redelivers("1")), time.Second)
		assert.False(t, s.accepts("a", "", false), "the stale attempt writes")
	})
	runScripted(t, "if it is another worker's", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		leaseID := s.makeStaleWithStopDeadline(0)
		s.table.SetStopDeadline(leaseID, promisedStopTime, func(leaseclient.Identity) bool { return false })

		assert.Less(t, s.timeToLease(s.redelivers("1")), time.Second)
	})
}

func TestLaterJobRestartsNoWorkerThatIsStoppingInTime(t *testing.T) {
	for within, restart := range map[time.Duration]time.Duration{
		promisedStopTime: promisedStopTime,
		30 * time.Second: 10 * time.Second,
	} {
		runScripted(t, within.String(), byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.table.SetSupervised(true)
			s.makeStaleWithStopDeadline(within)

			require.ErrorIs(t, s.awaitFor(s.delivers("2"), restart-time.Second), jobs.ErrBlockedByStaleAttempt)
			assert.False(t, s.table.RestartDue())

			advanceTime(time.Second)
			assert.True(t, s.table.RestartDue())
		})
	}
}

func TestStatusExplainsAPromisedStop(t *testing.T) {
	runScripted(t, "a broken channel", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.makeStaleWithStopDeadline(promisedStopTime)
		s.requireWaitsHere(s.redelivers("1"), 2*time.Second)

		status := s.table.Status()
		assert.Equal(t, jobs.DetailStaleStopping+", which will take at most another 5s", status[0].Detail)
		assert.Equal(t, "waiting for the worker to stop a stale attempt", status[1].Detail)

		advanceTime(promisedStopTime)
		assert.Contains(t, s.status("a").Detail, "`fencerider begin`", "the report is overdue")
	})
}
