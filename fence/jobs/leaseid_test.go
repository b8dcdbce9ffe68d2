package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

func TestWriteWithLeaseIDForAnotherKeyNeedsAHealthyJob(t *testing.T) {
	const onWrite = true

	runScripted(t, "a healthy job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		lease := s.deliver("a").Ref().LeaseID

		assert.True(t, s.accepts("b", lease, onWrite))
		assert.False(t, s.accepts("b", lease, !onWrite))
	})
	runScripted(t, "beside a stale attempt of that target", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		lease := s.deliver("a").Ref().LeaseID
		s.deliver("b").Abandon()

		assert.True(t, s.accepts("b", lease, onWrite))
		assert.False(t, s.accepts("b", "", onWrite), "a write that the stale attempt may have made")
	})
	runScripted(t, "a stale attempt", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		lease := s.deliver("a").Ref().LeaseID
		s.ReleaseOnTimeout(lease)

		assert.False(t, s.accepts("b", lease, onWrite))
		assert.Zero(t, s.grants("b"))
	})
	runScripted(t, "a job that is lost during the wait", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		lease := s.deliver("a").Ref().LeaseID
		s.acquiring = func() { s.ReleaseOnTimeout(lease) }

		assert.False(t, s.accepts("b", lease, onWrite))
	})
}

// makeStaleJobWithLeaseID has a job of the target a name its lease in a write, and then lose that lease.
func (s *scriptedSidecar) makeStaleJobWithLeaseID() jobs.Job {
	j := s.deliver("a")
	require.True(s.t, s.accepts("a", j.Ref().LeaseID, false))
	s.ReleaseOnTimeout(j.Ref().LeaseID)
	advanceTime(tick)
	return j
}

func TestJobThatOmitsItsLeaseIDIsRetriedOnce(t *testing.T) {
	omit := func(s *scriptedSidecar) {
		w := jobs.Write{Leases: s.table, Decision: policy.Decision{Verdict: policy.Fenced, Identity: identity("a")}, Key: "result"}
		w.Lease, _ = fence.Choose(s.table, w.Decision, "")
		s.table.WriteFailed(w.Failed(jobs.LeaseRefused, "stale"))
	}

	runScripted(t, "after the stale attempt", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		stale := s.makeStaleJobWithLeaseID()
		j := s.deliver("a")
		omit(s)
		require.True(t, j.NeedsRetry() && j.ScheduleRetry())
		require.ErrorIs(t, s.awaitFor(j, hold/2), jobs.ErrBlockedByStaleAttempt)

		stale.Complete()

		s.timeToLease(j)
		assert.True(t, s.accepts("a", "", false))
		assert.False(t, j.NeedsRetry())
	})
	runScripted(t, "but not if the retry would be refused too", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.rule = policy.SendsLeaseID
		s.makeStaleJobWithLeaseID()
		j := s.deliver("a")

		omit(s)

		assert.False(t, j.NeedsRetry())
	})
}

func TestWriteWithLeaseIDDoesNotUnblockCeleryTasks(t *testing.T) {
	runScripted(t, "but any other job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.makeStaleJobWithLeaseID()
		task := s.addWith("a", func(r *jobs.Request) { r.Celery = true })

		require.ErrorIs(t, s.awaitFor(task, time.Second), jobs.ErrBlockedByStaleAttempt)

		task.Abandon()
		s.deliver("a")
	})
}

func TestAlertNamesAHungWorkerThatSendsItsLeaseIDs(t *testing.T) {
	for name, c := range map[string]struct {
		then   func(s *scriptedSidecar, lost jobs.Job)
		alerts int
	}{
		"a later job shows no sign of work": {func(s *scriptedSidecar, _ jobs.Job) { s.deliver("b") }, 1},
		"no later job comes":                {func(*scriptedSidecar, jobs.Job) {}, 0},
		"the later job writes":              {func(s *scriptedSidecar, _ jobs.Job) { s.accepts("b", s.deliver("b").Ref().LeaseID, false) }, 0},
		"the stale attempt is acknowledged": {func(s *scriptedSidecar, lost jobs.Job) { s.deliver("b"); lost.Complete() }, 0},
		"the later job has another channel": {
			func(s *scriptedSidecar, _ jobs.Job) {
				s.timeToLease(s.addWith("b", func(r *jobs.Request) { r.Channel = 2 }))
			}, 0,
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.table.SetSupervised(true)

			c.then(s, s.makeStaleJobWithLeaseID())
			advanceTime(hold / 2)

			assert.Equal(t, c.alerts, s.logs.FilterField(zap.String("alert", jobs.AlertJobHung)).Len())
		})
	}
}
