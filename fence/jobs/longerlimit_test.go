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
