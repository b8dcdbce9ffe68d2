package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

// runsAfterTimeouts has a job of the target a, which has timed out before, run for some time.
func (s *scripted) runsAfterTimeouts(timeouts int, takes time.Duration) jobs.Job {
	s.note("long", time.Hour, false, timeouts)
	j := s.addWith("a", func(r *jobs.Request) { r.Digest, r.Redelivered = "long", true })
	s.takes(j)
	passes(takes)
	return j
}

// works runs a new job for some time, and returns its time limit.
func (s *scripted) works(target string, takes time.Duration) time.Duration {
	j := s.gets(target)
	defer j.Done()
	_, limit := s.table.Left(j.Ref())
	passes(takes)
	return limit
}

func TestBusyTargetKeepsTheLongerLimitThatAJobHasNeeded(t *testing.T) {
	const short, long = hold / 2, 2 * hold

	runScripted(t, "while its jobs need it", byIdentity, func(t *testing.T, s *scripted) {
		s.runsAfterTimeouts(1, long).Done()
		assert.Equal(t, hold, s.works("b", short), "a job of another target")

		for range 5 {
			assert.Equal(t, 3*hold, s.works("a", short))
			assert.Equal(t, 3*hold, s.works("a", long))
		}
	})
	runScripted(t, "but no more than was needed", byIdentity, func(t *testing.T, s *scripted) {
		s.runsAfterTimeouts(4, long).Done()

		assert.Equal(t, 3*hold, s.works("a", 0))
	})
	for name, before := range map[string]func(*scripted){
		"not after a quick second run": func(s *scripted) { s.runsAfterTimeouts(1, short).Done() },
		"not after a run that hangs":   func(s *scripted) { s.runsAfterTimeouts(1, 4*hold).Done() },
		"not when it has been idle": func(s *scripted) {
			s.runsAfterTimeouts(1, long).Done()
			passes(hold + 2*time.Second)
		},
		"not after many short jobs": func(s *scripted) {
			s.runsAfterTimeouts(1, long).Done()
			for range 7 {
				s.works("a", short)
			}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			before(s)

			assert.Equal(t, hold, s.works("a", 0))
		})
	}
}

func TestInheritedLimitDelaysOtherTargetsOnlyBehindItsJob(t *testing.T) {
	timeLeft := func(s *scripted, j jobs.Job) time.Duration {
		left, _ := s.table.Left(j.Ref())
		return left
	}

	runScripted(t, "a job with that limit is ahead", byIdentity, func(t *testing.T, s *scripted) {
		s.runsAfterTimeouts(1, 2*hold).Done()
		first, inherits, other := s.gets("b"), s.gets("a"), s.gets("c")

		first.Done()
		assert.Equal(t, 3*hold, timeLeft(s, other), "while that job may run first")

		inherits.Done()
		assert.Equal(t, hold, timeLeft(s, other), "after its end")
	})
	runScripted(t, "it comes later", byIdentity, func(t *testing.T, s *scripted) {
		s.runsAfterTimeouts(1, 2*hold).Done()
		first, other, inherits := s.gets("b"), s.gets("c"), s.gets("a")

		first.Done()

		assert.Equal(t, hold, timeLeft(s, other))
		assert.Equal(t, 3*hold, timeLeft(s, inherits))
	})
	runScripted(t, "it is lost, and may go on", byIdentity, func(t *testing.T, s *scripted) {
		s.runsAfterTimeouts(1, 2*hold).Done()
		inherits, other := s.gets("a"), s.gets("c")

		inherits.Abandon()

		assert.Equal(t, 3*hold, timeLeft(s, other))
	})
	runScripted(t, "a second run passes its limit on to the jobs that it has delayed", byIdentity, func(t *testing.T, s *scripted) {
		second := s.runsAfterTimeouts(1, 2*hold)
		nextLink := s.gets("b")

		second.Done()

		assert.Equal(t, 3*hold, timeLeft(s, nextLink))
	})
}
