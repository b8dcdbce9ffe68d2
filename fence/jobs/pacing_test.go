package jobs_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// redeliversKeys adds a redelivered job for each of n keys.
func (s *scriptedSidecar) redeliversKeys(n int) (all []jobs.Job) {
	for key := range n {
		all = append(all, s.addWith(fmt.Sprint(key), func(r *jobs.Request) { r.Digest, r.Redelivered = "1", true }))
	}
	return all
}

// reportedKeys counts the keys that were reported since the last call.
func (s *scriptedSidecar) reportedKeys() int {
	keys := map[leaseclient.Identity]bool{}
	for _, r := range s.reported() {
		keys[r.Identity] = true
	}
	return len(keys)
}

func TestReportsOfManyKeysArePaced(t *testing.T) {
	const keys = 2000
	runScripted(t, "in flight", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.slow = 100 * time.Millisecond

		s.redeliversKeys(keys)
		advanceTime(0)
		assert.Equal(t, 256, s.reportedKeys())

		advanceTime(time.Second)
		assert.GreaterOrEqual(t, s.reportedKeys(), keys-256, "the others follow")
	})
	for name, outage := range map[string]error{"for each second": nil, "in an outage": errOutage} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.slow, s.outage = time.Millisecond, outage
			s.storeMarker("1", time.Minute, true, 0)
			s.redeliversKeys(keys)
			advanceTime(tick / 2)
			s.reported()

			advanceTime(time.Second)
			assert.LessOrEqual(t, len(s.reported()), 256*int(time.Second/tick))

			advanceTime(time.Second)
			assert.Equal(t, keys, s.reportedKeys(), "no key is starved")
		})
	}
}

// stalledQueries is a pool and a store of cancellations whose reads get no reply. It counts them.
type stalledQueries struct {
	*scriptedSidecar
	inFlight atomic.Int64
}

func (q *stalledQueries) stall(ctx context.Context) (string, error) {
	q.inFlight.Add(1)
	defer q.inFlight.Add(-1)
	<-ctx.Done()
	return "", errOutage
}

func (q *stalledQueries) HasHolder(ctx context.Context, _ leaseclient.Identity) bool {
	_, err := q.stall(ctx)
	return err == nil
}

func (q *stalledQueries) LatestForeignLease(ctx context.Context, _ leaseclient.Identity) (string, error) {
	return q.stall(ctx)
}

func (q *stalledQueries) Memo(ctx context.Context, _, _ string) (string, error) { return q.stall(ctx) }

func (q *stalledQueries) ReplaceMemo(ctx context.Context, _, _, _, _ string, _ time.Duration) (string, error) {
	return q.stall(ctx)
}

func TestQueriesOfManyKeysArePaced(t *testing.T) {
	const keys = 200
	awaitAll := func(s *scriptedSidecar) {
		for _, j := range s.redeliversKeys(keys) {
			s.awaits(j)
		}
	}
	for name, cause := range map[string]func(*scriptedSidecar){
		"for their holders": func(s *scriptedSidecar) {
			s.redeliversKeys(keys)
			advanceTime(3 * time.Second)
		},
		"for cancellations": awaitAll,
		"for their latest leases": func(s *scriptedSidecar) {
			for key := range keys {
				s.deliver(fmt.Sprint(key)).Abandon()
			}
			awaitAll(s)
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			queries := &stalledQueries{scriptedSidecar: s}
			s.opts.Pool, s.opts.Cancellations = queries, queries
			s.crash()

			cause(s)

			assert.EqualValues(t, 128, queries.inFlight.Load())
			t.Cleanup(func() { advanceTime(time.Minute) }) // a poll outlives its job's wait
		})
	}
}
