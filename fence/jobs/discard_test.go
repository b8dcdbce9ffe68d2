package jobs_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func (s *scriptedSidecar) Ended(string) bool { return s.hasEnded }

func (s *scriptedSidecar) discards(leaseID string, ended bool) bool {
	s.hasEnded = ended
	ref, isDiscarded := s.table.ShouldDiscard(leaseID)
	if isDiscarded {
		assert.Equal(s.t, leaseID, ref.LeaseID)
	}
	return isDiscarded
}

func TestOnlyAStaleAttemptsLeaseIDDiscardsAMessage(t *testing.T) {
	lose := func(s *scriptedSidecar, j jobs.Job) { s.ReleaseOnTimeout(j.Ref().LeaseID); advanceTime(tick) }
	for name, c := range map[string]struct {
		then               func(s *scriptedSidecar, j jobs.Job)
		ended, isDiscarded bool
	}{
		"a healthy run":                     {func(*scriptedSidecar, jobs.Job) {}, false, false},
		"an end that no keeper has noticed": {func(*scriptedSidecar, jobs.Job) {}, true, true},
		"an acknowledged run":               {func(_ *scriptedSidecar, j jobs.Job) { j.Complete() }, true, false},
		"a run whose lease is released":     {func(s *scriptedSidecar, j jobs.Job) { j.ReleaseForAck(s.t.Context()) }, true, false},
		"a run that has requeued":           {func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Complete() }, true, false},
		"a run that is only repeated":       {func(_ *scriptedSidecar, j jobs.Job) { j.MarkForRetry(jobs.WriteRefused); j.ScheduleRetry() }, true, false},
		"a lease that has just ended":       {func(s *scriptedSidecar, j jobs.Job) { s.ReleaseOnTimeout(j.Ref().LeaseID) }, true, true},
		"a closed channel":                  {func(_ *scriptedSidecar, j jobs.Job) { j.Abandon() }, false, true},
		"a stale attempt that is over":      {func(s *scriptedSidecar, j jobs.Job) { lose(s, j); j.RecordRequeue(); j.Complete() }, true, true},
		"an ack that has still counted":     {func(s *scriptedSidecar, j jobs.Job) { lose(s, j); j.Complete() }, true, false},
		"a job from the state file":         {func(s *scriptedSidecar, _ jobs.Job) { s.crash() }, false, false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			j := s.deliver("a")
			lease := j.Ref().LeaseID

			c.then(s, j)

			assert.Equal(t, c.isDiscarded, s.discards(lease, c.ended))
		})
	}
	runScripted(t, "a shared lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.addWith("a", func(r *jobs.Request) { r.Decision.OnePerKey = false })
		s.timeToLease(j)

		j.Abandon()

		assert.False(t, s.discards(j.Ref().LeaseID, true))
	})
}

func TestAcknowledgementDoesNotCountAfterADiscardedMessage(t *testing.T) {
	for name, noticed := range map[string]bool{"the keeper has stopped": true, "the keeper has not noticed": false} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			j := s.deliver("a")
			if noticed {
				s.ReleaseOnTimeout(j.Ref().LeaseID)
			}

			s.discards(j.Ref().LeaseID, true)

			assert.True(t, j.NeedsRetry())
		})
	}
}
