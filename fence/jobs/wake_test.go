package jobs_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// countingClock counts its readings. Each is a system call, so they stand for the table's work.
type countingClock struct {
	leaseclient.Clock
	readings atomic.Int64
}

func (c *countingClock) Boot() time.Duration {
	c.readings.Add(1)
	return c.Clock.Boot()
}

func (s *scriptedSidecar) countsClockReadings() *atomic.Int64 {
	clock := &countingClock{Clock: &s.clock}
	s.opts.Clock = clock
	s.crash()
	return &clock.readings
}

// getsKeys hands out a job for each of n keys that begin with prefix.
func (s *scriptedSidecar) getsKeys(prefix string, n int) (all []jobs.Job) {
	for key := range n {
		all = append(all, s.deliver(fmt.Sprint(prefix, key)))
	}
	return all
}

// blocksKeys makes a job of each of n keys wait for a stale attempt, and returns the results of their waits.
func (s *scriptedSidecar) blocksKeys(n int) (results []<-chan error) {
	for key, j := range s.getsKeys("blocked-", n) {
		j.Abandon()
		s.grantElsewhere(fmt.Sprint("blocked-", key))
	}
	for key := range n {
		results = append(results, s.awaits(s.add(fmt.Sprint("blocked-", key))))
	}
	return results
}

func TestClosingAChannelCostsLittleAlongsideManyBlockedJobs(t *testing.T) {
	runScripted(t, "as at a shutdown", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		const blocked, closing = 300, 50
		readings := s.countsClockReadings()
		running := s.getsKeys("running-", closing)
		s.blocksKeys(blocked)
		readings.Store(0)

		for _, j := range running {
			j.Abandon()
			advanceTime(0)
		}

		assert.Less(t, readings.Load(), int64(20*(blocked+closing)))
	})
}

func TestPostponedWakeUpReachesEveryBlockedJob(t *testing.T) {
	runScripted(t, "after the restart of their worker", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("first").Abandon()
		s.grantElsewhere("first")
		s.table.SetSupervised(true)
		var results []<-chan error
		for key := range 300 {
			// The job of the first key makes the restart due, which blocks all others.
			name := "first"
			if key > 0 {
				name = fmt.Sprint(key)
			}
			results = append(results, s.awaits(s.add(name)))
		}
		s.add("any").Abandon()
		advanceTime(0)
		require.Empty(t, results[1])

		s.table.RecordNewWorker()
		advanceTime(2 * tick)

		for _, result := range results {
			require.Len(t, result, 1)
			require.NoError(t, <-result)
		}
	})
}
