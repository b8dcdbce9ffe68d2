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

// promised is the time in which the worker of these tests stops a lost run.
const promised = 7 * time.Second

// losesPromisedRun breaks the channel of a run that its worker has promised to stop.
func (s *scripted) losesPromisedRun(within time.Duration) (leaseID string) {
	first := s.delivers("1")
	s.takes(first)
	leaseID = first.Ref().LeaseID
	s.table.RecordStopTime(leaseID, within, nil)
	first.Abandon()
	return leaseID
}

// requireWaitsHere checks that a job gets no lease for a time, and is not meant for another replica.
func (s *scripted) requireWaitsHere(j jobs.Job, d time.Duration) {
	s.t.Helper()
	err := s.awaitFor(j, d)
	require.ErrorContains(s.t, err, "the worker is stopping a lost job")
	require.NotErrorIs(s.t, err, jobs.ErrElsewhere)
}

func TestSecondRunWaitsForAPromisedStop(t *testing.T) {
	for _, writes := range []string{byIdentity, inHand} {
		runScripted(t, "until the report", writes, func(t *testing.T, s *scripted) {
			leaseID := s.losesPromisedRun(promised)
			second := s.redelivers("1")

			s.requireWaitsHere(second, promised-time.Second)
			assert.Equal(t, 1, s.grants("a"), "leases of the target")
			assert.False(t, s.accepts("a", "", false), "the lost run writes")

			s.table.Stopped(leaseID, nil)
			assert.NoError(t, s.awaitFor(second, tick))
		})
	}
	runScripted(t, "until the promised time, with no restart", byIdentity, func(t *testing.T, s *scripted) {
		s.table.SetSupervised(true)
		s.losesPromisedRun(3 * promised)

		second := s.redelivers("1")
		s.requireWaitsHere(second, 3*promised-time.Second)

		assert.InDelta(t, time.Second, s.takes(second), float64(2*tick))
		assert.False(t, s.table.RestartDue())
	})
	runScripted(t, "until the time limit at most, with no alert", byIdentity, func(t *testing.T, s *scripted) {
		s.losesPromisedRun(2 * hold)

		second := s.redelivers("1")
		s.requireWaitsHere(second, hold-time.Second)

		assert.InDelta(t, time.Second, s.takes(second), float64(2*tick))
		assert.Empty(t, s.alerts)
	})
	runScripted(t, "beyond a very short time limit", byIdentity, func(_ *testing.T, s *scripted) {
		s.opts.Hold = 3 * time.Second
		s.crash()
		s.losesPromisedRun(promised)

		s.requireWaitsHere(s.redelivers("1"), promised-time.Second)
	})
	runScripted(t, "beyond a pause of the machine", byIdentity, func(t *testing.T, s *scripted) {
		s.losesPromisedRun(promised)
		s.clock.Leap(2 * promised)
		passes(tick)

		second := s.redelivers("1")
		s.requireWaitsHere(second, promised-time.Second)

		assert.InDelta(t, time.Second, s.takes(second), float64(3*tick))
	})
	runScripted(t, "after earlier writes with names", byIdentity, func(t *testing.T, s *scripted) {
		earlier := s.gets("b")
		require.True(t, s.accepts("b", earlier.Ref().LeaseID, false))
		earlier.Done()
		s.losesPromisedRun(promised)

		s.requireWaitsHere(s.redelivers("1"), time.Second)
	})
	runScripted(t, "that a restarted sidecar hears late", byIdentity, func(t *testing.T, s *scripted) {
		leaseID := s.losesPromisedRun(promised)
		s.crash()
		second := s.redelivers("1")
		require.NoError(t, s.awaitFor(second, time.Second))

		s.table.RecordStopTime(leaseID, promised, nil)

		assert.False(t, second.HandOut())
		s.requireWaitsHere(second, time.Second)
	})
}

func TestStopDeadlineDelaysNoOtherJob(t *testing.T) {
	runScripted(t, "of another target", byIdentity, func(_ *testing.T, s *scripted) {
		s.table.SetSupervised(true)
		s.losesPromisedRun(promised)

		s.gets("b")
	})
	runScripted(t, "under names_lease", byIdentity, func(t *testing.T, s *scripted) {
		s.rule = policy.NamesLease
		s.losesPromisedRun(promised)

		assert.Less(t, s.takes(s.redelivers("1")), time.Second)
		assert.False(t, s.accepts("a", "", false), "the lost run writes")
	})
	runScripted(t, "if it is another worker's", byIdentity, func(t *testing.T, s *scripted) {
		leaseID := s.losesPromisedRun(0)
		s.table.RecordStopTime(leaseID, promised, func(leaseclient.Identity) bool { return false })

		assert.Less(t, s.takes(s.redelivers("1")), time.Second)
	})
}

func TestLaterJobRestartsNoWorkerThatIsStoppingInTime(t *testing.T) {
	for within, restart := range map[time.Duration]time.Duration{
		promised:         promised,
		30 * time.Second: 10 * time.Second,
	} {
		runScripted(t, within.String(), byIdentity, func(t *testing.T, s *scripted) {
			s.table.SetSupervised(true)
			s.losesPromisedRun(within)

			require.ErrorIs(t, s.awaitFor(s.delivers("2"), restart-time.Second), jobs.ErrElsewhere)
			assert.False(t, s.table.RestartDue())

			passes(time.Second)
			assert.True(t, s.table.RestartDue())
		})
	}
}

func TestStatusExplainsAPromisedStop(t *testing.T) {
	runScripted(t, "a broken channel", byIdentity, func(t *testing.T, s *scripted) {
		s.losesPromisedRun(promised)
		s.requireWaitsHere(s.redelivers("1"), 2*time.Second)

		status := s.table.Status()
		assert.Equal(t, jobs.LostAndStopping+", which takes at most 5s more", status[0].Detail)
		assert.Equal(t, "the worker is stopping a lost job", status[1].Detail)

		passes(promised)
		assert.Contains(t, s.status("a").Detail, "`fencerider begin`", "the report is overdue")
	})
}
