package jobs_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
)

// modelJob is a job at the worker, with the deadline that the rule for restarts gives it.
type modelJob struct {
	jobs.Job
	limit     time.Duration
	inherited bool
	deadline  time.Time
}

// endModelJob removes a finished job, and restarts the limits of the later jobs one by one.
func endModelJob(all []*modelJob, ended int) []*modelJob {
	var longest time.Duration
	for _, j := range all {
		if !j.inherited {
			longest = max(longest, j.limit)
		}
	}
	all = slices.Delete(all, ended, ended+1)
	for i, j := range all {
		if longest = max(longest, j.limit); i >= ended {
			j.deadline = time.Now().Add(longest)
		}
	}
	return all
}

// getsModelJob hands out a first attempt, a retry with a longer limit, or a job that inherits one.
func (s *scriptedSidecar) getsModelJob(random *rand.Rand, key string, others []*modelJob) *modelJob {
	j := &modelJob{limit: hold}
	switch kind := random.IntN(12); {
	case kind == 0:
		j.limit = 3 * hold
		j.Job = s.addWith(key, func(r *jobs.Request) { r.Digest, r.Redelivered = "retry", true })
		s.timeToLease(j)
	case kind < 4 && !slices.ContainsFunc(others, func(o *modelJob) bool { return o.inherited }):
		j.Job, j.limit, j.inherited = s.deliver("a"), 9*hold, true
	default:
		j.Job = s.deliver(key)
	}
	longest := j.limit
	for _, o := range others {
		longest = max(longest, o.limit)
	}
	j.deadline = time.Now().Add(longest)
	return j
}

func TestRecordedRestartsGiveTheDeadlinesOfImmediateOnes(t *testing.T) {
	for seed := range uint64(10) {
		runScripted(t, fmt.Sprint("seed ", seed), byIdentity, func(t *testing.T, s *scriptedSidecar) {
			random := rand.New(rand.NewPCG(seed, 0))
			s.runsAfterTimeouts(2, 4*hold).Complete()
			s.storeMarker("retry", time.Hour, false, 1)
			var all []*modelJob

			for step := range 300 {
				advanceTime(time.Duration(1+random.IntN(100)) * time.Millisecond)
				if random.IntN(12) >= len(all) {
					all = append(all, s.getsModelJob(random, fmt.Sprint(step), all))
					continue
				}
				ended := random.IntN(len(all))
				all[ended].Complete()
				all = endModelJob(all, ended)

				// A read applies the recorded restarts, so most jobs are left unread.
				if len(all) > 0 {
					j := all[random.IntN(len(all))]
					left, _ := s.table.TimeLeft(j.Ref())
					require.Equal(t, time.Until(j.deadline), left, "step %d", step)
				}
			}
		})
	}
}

func TestJobTimesOutAtADeadlineThatARestartHasMovedForward(t *testing.T) {
	runScripted(t, "after the job with the longer limit has ended", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		long, short, last := s.runsAfterTimeouts(1, 0), s.deliver("b"), s.deliver("c")
		advanceTime(time.Second)
		long.Complete()
		short.Complete()
		start := time.Now()

		<-last.Lost()

		assert.InDelta(t, hold, time.Since(start), float64(2*tick))
	})
}

// timedCountingPool is a pool that counts how often the table asks whether a lease has a time limit.
type timedCountingPool struct {
	*scriptedSidecar
	calls atomic.Int64
}

func (p *timedCountingPool) EndsOnJobTimeout(leaseID string) bool {
	p.calls.Add(1)
	return p.scriptedSidecar.EndsOnJobTimeout(leaseID)
}

func TestChecksSkipAJobThatIsFarFromItsLimit(t *testing.T) {
	runScripted(t, "between the queries for its waiters", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		pool := &timedCountingPool{scriptedSidecar: s}
		s.opts.Pool = pool
		s.withWaiters()
		s.getsYielding("a", time.Hour)
		advanceTime(11 * time.Second)
		pool.calls.Store(0)

		advanceTime(8 * time.Second)

		assert.Zero(t, pool.calls.Load())
	})
}
