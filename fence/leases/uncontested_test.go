package leases

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// runsJobs runs n jobs of the key "a" without a gap, and counts those that the sidecar has delayed.
// concurrency is the value of FENCERIDER_CONCURRENCY. meanwhile, if set, is called during the first job.
func (s *sidecar) runsJobs(concurrency, n int, each time.Duration, meanwhile func()) (backoff int) {
	for i := range n {
		start := time.Now()
		j := s.jobs.Add(jobs.Request{Decision: policy.Decision{Identity: identityOf("a"), OnePerKey: true}, Concurrency: concurrency})
		require.NoError(s.t, j.Await(s.t.Context()))
		require.True(s.t, j.Deliver())
		if time.Since(start) >= fence.YieldPause {
			backoff++
		}
		if i == 0 && meanwhile != nil {
			meanwhile()
		}
		time.Sleep(each) // virtual time
		require.True(s.t, j.ReleaseForAck(s.t.Context()))
		j.Complete()
		synctest.Wait()
	}
	return backoff
}

func TestBusyKeyIsLeftFreeWithoutAConcurrencyAlthoughNobodyHasAsked(t *testing.T) {
	virtual(t, func(s *sidecar) {
		assert.Equal(s.t, 2, s.runsJobs(0, 3, 2*time.Second, nil))
	})
}

func TestWithAConcurrencyABusyKeyIsLeftFreeOnlyAfterAnotherCallerWasRefused(t *testing.T) {
	virtual(t, func(s *sidecar) {
		const long = contestedFor / 4
		isRefused := func() {
			_, err := s.NewAcquirer().Acquire(s.t.Context(), acquire.Request{AcquireRequest: leaseclient.AcquireRequest{
				Identity: identityOf("a"), Owner: s.opts.Owner, ExecutionID: "execution", JobID: "job", TraceID: "trace",
			}})
			require.Equal(s.t, leaseclient.CodeConflict, leaseclient.CodeOf(err))
		}

		assert.Zero(s.t, s.runsJobs(1, 3, long, nil), "without other callers")
		assert.Equal(s.t, 4, s.runsJobs(1, 7, long, isRefused), "within a minute of the refusal")
	})
}

func TestCallerThatWaitsGetsAKeyThatJobsHaveHeldWithoutAPause(t *testing.T) {
	virtual(t, func(s *sidecar) {
		const short = 100 * time.Millisecond
		other, acquired := s.another(nil), make(chan error, 1)
		require.Zero(s.t, s.runsJobs(1, 15, short, nil))

		s.runsJobs(1, 3, short, func() {
			go func() {
				h, err := other.Acquire(s.t.Context(), fence.PoolRequest{Identity: identityOf("a"), ForWrite: true})
				if err == nil {
					h.Release(fence.LingerNone)
				}
				acquired <- err
			}()
		})

		require.Len(s.t, acquired, 1)
		require.NoError(s.t, <-acquired)
	})
}
