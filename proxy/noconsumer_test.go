package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/fixedtarget"
)

// watchedWorker is a [noConsumerTimer] whose worker and broker obey the test.
type watchedWorker struct {
	noConsumerTimer
	consumes, brokerDown atomic.Bool
	probes               atomic.Int64
}

// withWatchedWorker runs a test in virtual time. The worker is expected to consume once it has done so, and has just stopped.
func withWatchedWorker(t *testing.T, test func(t *testing.T, m *watchedWorker)) {
	synctest.Test(t, func(t *testing.T) {
		m := &watchedWorker{}
		m.consuming, m.expected = m.consumes.Load, func(seen bool) bool { return seen }
		m.reachable = func(context.Context) bool { m.probes.Add(1); return !m.brokerDown.Load() }
		ctx, stop := context.WithCancel(t.Context())
		var group sync.WaitGroup
		defer group.Wait()
		defer stop()
		group.Go(func() { m.run(ctx, func() {}) })
		time.Sleep(time.Hour)
		assert.Zero(t, m.elapsed(), "a worker that only publishes")
		m.consumes.Store(true)
		time.Sleep(time.Hour + time.Millisecond)
		assert.Zero(t, m.probes.Load(), "the broker is probed only while time is counted")
		m.consumes.Store(false)
		test(t, m)
	})
}

func TestTimeWithoutAConsumerIsNeverCountedTooHigh(t *testing.T) {
	withWatchedWorker(t, func(t *testing.T, m *watchedWorker) {
		for passed := time.Second; passed < time.Hour; passed += time.Second {
			time.Sleep(time.Second)
			assert.LessOrEqual(t, m.elapsed(), passed)
			assert.GreaterOrEqual(t, m.elapsed(), passed-min(passed/brokerProbeDivisor, monitorInterval)-2*time.Second)
		}
		assert.Less(t, m.probes.Load(), int64(300))
	})
}

func TestOutageOfTheBrokerDoesNotCountAsTimeWithoutAConsumer(t *testing.T) {
	withWatchedWorker(t, func(t *testing.T, m *watchedWorker) {
		time.Sleep(10 * time.Second)
		before := m.elapsed()

		m.brokerDown.Store(true)
		time.Sleep(time.Hour)
		assert.Equal(t, before, m.elapsed())

		m.brokerDown.Store(false)
		time.Sleep(5 * time.Second)
		assert.InDelta(t, 3.5, (m.elapsed() - before).Seconds(), 0.5)
	})
}

func TestConsumerOrNewWorkerResetsTimer(t *testing.T) {
	withWatchedWorker(t, func(t *testing.T, m *watchedWorker) {
		time.Sleep(time.Minute)
		m.reset()
		assert.Zero(t, m.elapsed())
		time.Sleep(10 * time.Second)
		assert.InDelta(t, 9, m.reported().Seconds(), 1)

		m.consumes.Store(true)
		time.Sleep(consumerCheckInterval)
		assert.Zero(t, m.elapsed())
	})
}

func TestReacquiredLeaseGetsTheWholeTimeWithoutAConsumer(t *testing.T) {
	id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "fixed", ActorName: "a"}.Normalize()
	require.NoError(t, err)
	r := start(t, func(o *setup) {
		o.NoConsumerTimeout = time.Minute
		o.Fixed = &fixedtarget.Lease{
			Request: leaseclient.AcquireRequest{Identity: id, Owner: o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t"},
			OnLoss:  fixedtarget.OnLossReacquire,
		}
	})
	held := func() bool { _, ok := r.fixed.State(); return ok }
	leasetest.Eventually(t, "the lease is held", held)
	r.noConsumer.counted.Store(int64(time.Minute))

	r.releaseIfNoConsumer()

	leasetest.Eventually(t, "the lease is released", func() bool { return !held() })
	assert.Zero(t, r.noConsumer.elapsed())
}
