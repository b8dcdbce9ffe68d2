package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

// runsAfterTimeouts has a job of the target a, which has timed out before, run for some time.
func (s *scriptedSidecar) runsAfterTimeouts(timeouts int, takes time.Duration) jobs.Job {
	s.storeMarker("long", time.Hour, false, timeouts)
	j := s.addWith("a", func(r *jobs.Request) { r.Digest, r.Redelivered = "long", true })
	s.timeToLease(j)
	advanceTime(takes)
	return j
}

// works runs a new job for some time, and returns its time limit.
func (s *scriptedSidecar) works(key string, takes time.Duration) time.Duration {
	j := s.deliver(key)
	defer j.Complete()
	_, limit := s.table.TimeLeft(j.Ref())
	advanceTime(takes)
	return limit
}

func TestBusyKeyKeepsTheLongerLimitThatAJobHasNeeded(t *testing.T) {
	const short, long = hold / 2, 2 * hold

	runScripted(t, "while its jobs need it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.runsAfterTimeouts(1, long).Complete()
		assert.Equal(t, hold, s.works("b", short), "a job of another target")

		for range 5 {
			assert.Equal(t, 3*hold, s.works("a", short))
			assert.Equal(t, 3*hold, s.works("a", long))
		}
	})
	runScripted(t, "but no more than was needed", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.runsAfterTimeouts(4, long).Complete()

		assert.Equal(t, 3*hold, s.works("a", 0))
	})
	for name, before := range map[string]func(*scriptedSidecar){
		"not after a quick retry":    func(s *scriptedSidecar) { s.runsAfterTimeouts(1, short).Complete() },
		"not after a run that hangs": func(s *scriptedSidecar) { s.runsAfterTimeouts(1, 4*hold).Complete() },
		"not when it has been idle": func(s *scriptedSidecar) {
			s.runsAfterTimeouts(1, long).Complete()
			advanceTime(hold + 2*time.Second)
		},
		"not after many short jobs": func(s *scriptedSidecar) {
			s.runsAfterTimeouts(1, long).Complete()
			for range 7 {
				s.works("a", short)
			}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			before(s)

			assert.Equal(t, hold, s.works("a", 0))
		})
	}
}

func TestInheritedLimitDelaysOtherKeysOnlyBehindItsJob(t *testing.T) {
	timeLeft := func(s *scriptedSidecar, j jobs.Job) time.Duration {
		left, _ := s.table.TimeLeft(j.Ref())
		return left
	}

	runScripted(t, "a job with that limit is ahead", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.runsAfterTimeouts(1, 2*hold).Complete()
		first, inherits, other := s.deliver("b"), s.deliver("a"), s.deliver("c")

		first.Complete()
		assert.Equal(t, 3*hold, timeLeft(s, other), "while that job may run first")

		inherits.Complete()
		assert.Equal(t, hold, timeLeft(s, other), "after its end")
	})
	runScripted(t, "it comes later", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.runsAfterTimeouts(1, 2*hold).Complete()
		first, other, inherits := s.deliver("b"), s.deliver("c"), s.deliver("a")

		first.Complete()

		assert.Equal(t, hold, timeLeft(s, other))
		assert.Equal(t, 3*hold, timeLeft(s, inherits))
	})
	runScripted(t, "it is lost, and may go on", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.runsAfterTimeouts(1, 2*hold).Complete()
		inherits, other := s.deliver("a"), s.deliver("c")

		inherits.Abandon()

		assert.Equal(t, 3*hold, timeLeft(s, other))
	})
	runScripted(t, "a retry passes its limit on to the jobs that it has delayed", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		second := s.runsAfterTimeouts(1, 2*hold)
		nextLink := s.deliver("b")

		second.Complete()

		assert.Equal(t, 3*hold, timeLeft(s, nextLink))
	})
}
