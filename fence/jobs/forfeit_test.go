package jobs_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func (s *scripted) Ended(string) bool { return s.hasEnded }

func (s *scripted) withholds(leaseID string, ended bool) bool {
	s.hasEnded = ended
	ref, withheld := s.table.Withholds(leaseID)
	if withheld {
		assert.Equal(s.t, leaseID, ref.LeaseID)
	}
	return withheld
}

func TestOnlyTheNameOfALostRunWithholdsAMessage(t *testing.T) {
	lose := func(s *scripted, j jobs.Job) { s.Expire(j.Ref().LeaseID); passes(tick) }
	for name, c := range map[string]struct {
		then            func(s *scripted, j jobs.Job)
		ended, withheld bool
	}{
		"a healthy run":                     {func(*scripted, jobs.Job) {}, false, false},
		"an end that no keeper has noticed": {func(*scripted, jobs.Job) {}, true, true},
		"an acknowledged run":               {func(_ *scripted, j jobs.Job) { j.Done() }, true, false},
		"a run whose lease is released":     {func(s *scripted, j jobs.Job) { j.Finish(s.t.Context()) }, true, false},
		"a run that has requeued":           {func(_ *scripted, j jobs.Job) { j.Requeuing(); j.Done() }, true, false},
		"a run that is only repeated":       {func(_ *scripted, j jobs.Job) { j.MarkForRerun(jobs.WriteRefused); j.Again() }, true, false},
		"a lease that has just ended":       {func(s *scripted, j jobs.Job) { s.Expire(j.Ref().LeaseID) }, true, true},
		"a closed channel":                  {func(_ *scripted, j jobs.Job) { j.Abandon() }, false, true},
		"a lost job that is over":           {func(s *scripted, j jobs.Job) { lose(s, j); j.Requeuing(); j.Done() }, true, true},
		"an ack that has still counted":     {func(s *scripted, j jobs.Job) { lose(s, j); j.Done() }, true, false},
		"a job from the state file":         {func(s *scripted, _ jobs.Job) { s.crash() }, false, false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			j := s.gets("a")
			lease := j.Ref().LeaseID

			c.then(s, j)

			assert.Equal(t, c.withheld, s.withholds(lease, c.ended))
		})
	}
	runScripted(t, "a shared lease", byIdentity, func(t *testing.T, s *scripted) {
		j := s.addWith("a", func(r *jobs.Request) { r.Decision.Alone = false })
		s.takes(j)

		j.Abandon()

		assert.False(t, s.withholds(j.Ref().LeaseID, true))
	})
}

func TestAcknowledgementDoesNotCountAfterAWithheldMessage(t *testing.T) {
	for name, noticed := range map[string]bool{"the keeper has stopped": true, "the keeper has not noticed": false} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			j := s.gets("a")
			if noticed {
				s.Expire(j.Ref().LeaseID)
			}

			s.withholds(j.Ref().LeaseID, true)

			assert.True(t, j.NeedsRerun())
		})
	}
}
