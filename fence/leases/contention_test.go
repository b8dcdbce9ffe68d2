package leases

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// timed returns how much virtual time a function takes.
func timed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// keepWriting writes to the target "a" for some time. It returns the number of writes, and the longest wait for a lease.
func (s *sidecar) keepWriting(d, each time.Duration) (writes int, longest time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); writes++ {
		start := time.Now()
		h, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: identityOf("a"), ForWrite: true})
		if !assert.NoError(s.t, err) {
			break
		}
		longest = max(longest, time.Since(start))
		time.Sleep(each)
		h.Release(fence.LingerIdle)
	}
	return writes, longest
}

func TestIdleLeaseForWritesGoesToASidecarThatWaits(t *testing.T) {
	virtual(t, func(s *sidecar) {
		other := s.another(nil)
		s.write("a").Release(fence.LingerIdle)
		s.write("b").Release(fence.LingerIdle)
		assert.Less(t, timed(func() { other.write("a").Release(fence.LingerIdle) }), minHoldTime/2, "the wait of a write")
		s.requireLeaseAfter(time.Second, "a", "2 active")
		s.requireLeaseAfter(0, "b", "1 active")
		assert.Less(t, timed(func() { s.job(policy.Decision{}) }), time.Second, "the wait of a job")
	})
}

func TestBusySidecarsAlternateOnLease(t *testing.T) {
	for name, each := range map[string]time.Duration{"quick writes": 20 * time.Millisecond, "slow writes": 900 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(s *sidecar) {
				var wg sync.WaitGroup
				for _, replica := range []*sidecar{s, s.another(nil)} {
					for thread := range 3 {
						wg.Go(func() {
							time.Sleep(time.Duration(thread) * each / 3) // the writes overlap
							writes, longest := replica.keepWriting(12*time.Second, each)
							assert.Greater(t, time.Duration(writes)*each, 2*time.Second, "the time that a thread has written")
							assert.Less(t, longest, time.Second+6*each, "the longest wait")
						})
					}
				}
				wg.Wait()
			})
		})
	}
}

// TestLongWriteKeepsItsLeaseOpenToOtherWrites also stands for a transaction, whose first message keeps the lease in use.
func TestLongWriteKeepsItsLeaseOpenToOtherWrites(t *testing.T) {
	virtual(t, func(s *sidecar) {
		other, upload := s.another(nil), s.write("a")
		var wg sync.WaitGroup
		wg.Go(func() {
			for range 3 {
				other.refusal("a")
			}
		})
		_, longest := s.keepWriting(30*time.Second, 10*time.Millisecond)
		wg.Wait()
		assert.LessOrEqual(t, longest, s.opts.Pool.Wait/4)
		s.requireLeaseAfter(0, "a", "1 active")
		upload.Release(fence.LingerIdle)
		s.requireLeaseAfter(2*contendedIdle, "a", "1 released")
	})
}

func TestLeaseOfAJobIgnoresContention(t *testing.T) {
	virtual(t, func(s *sidecar) {
		other := s.another(nil)
		s.job(policy.Decision{})
		var wg sync.WaitGroup
		wg.Go(func() { other.refusal("a") })
		_, longest := s.keepWriting(5*time.Second, 10*time.Millisecond)
		wg.Wait()
		assert.Zero(t, longest, "the wait of the job's writes")
	})
}

// stoppingWatcher pushes no notice. It ends with its error, at once or with its context.
type stoppingWatcher struct {
	atOnce bool
	err    error
}

func (stoppingWatcher) ReportContention(context.Context, string, string) error { return nil }

func (w stoppingWatcher) WatchAs(ctx context.Context, _ string, _ func(leaseclient.Notice), _ func(string, string)) error {
	if !w.atOnce {
		<-ctx.Done()
	}
	return w.err
}

func TestLogSaysWhenNoticesEndBeforeTheManager(t *testing.T) {
	for w, warnings := range map[stoppingWatcher]int{{true, io.EOF}: 1, {false, io.EOF}: 0} {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			m := NewManager(Options{Watcher: w, Audit: &watched{}, Clock: &leasetest.Clock{}, Logger: zap.New(core)})
			m.Start(m.ctx, nil)
			synctest.Wait()
			m.Close()
			m.Wait()
			assert.Equal(t, warnings, logs.Len(), "the warnings after %+v", w)
		})
	}
}
