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
func (s *scripted) redeliversKeys(n int) (all []jobs.Job) {
	for key := range n {
		all = append(all, s.addWith(fmt.Sprint(key), func(r *jobs.Request) { r.Digest, r.Redelivered = "1", true }))
	}
	return all
}

// reportedKeys counts the keys that were reported since the last call.
func (s *scripted) reportedKeys() int {
	keys := map[leaseclient.Identity]bool{}
	for _, r := range s.reported() {
		keys[r.Identity] = true
	}
	return len(keys)
}

func TestReportsOfManyKeysArePaced(t *testing.T) {
	const keys = 2000
	runScripted(t, "in flight", byIdentity, func(t *testing.T, s *scripted) {
		s.slow = 100 * time.Millisecond

		s.redeliversKeys(keys)
		passes(0)
		assert.Equal(t, 256, s.reportedKeys())

		passes(time.Second)
		assert.GreaterOrEqual(t, s.reportedKeys(), keys-256, "the others follow")
	})
	for name, outage := range map[string]error{"for each second": nil, "in an outage": errOutage} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			s.slow, s.outage = time.Millisecond, outage
			s.note("1", time.Minute, true, 0)
			s.redeliversKeys(keys)
			passes(tick / 2)
			s.reported()

			passes(time.Second)
			assert.LessOrEqual(t, len(s.reported()), 256*int(time.Second/tick))

			passes(time.Second)
			assert.Equal(t, keys, s.reportedKeys(), "no key is starved")
		})
	}
}

// stalledQueries is a pool and a store of cancellations whose reads get no reply. It counts them.
type stalledQueries struct {
	*scripted
	inFlight atomic.Int64
}

func (q *stalledQueries) stall(ctx context.Context) (string, error) {
	q.inFlight.Add(1)
	defer q.inFlight.Add(-1)
	<-ctx.Done()
	return "", errOutage
}

func (q *stalledQueries) Taken(ctx context.Context, _ leaseclient.Identity) bool {
	_, err := q.stall(ctx)
	return err == nil
}

func (q *stalledQueries) LatestOfOthers(ctx context.Context, _ leaseclient.Identity) (string, error) {
	return q.stall(ctx)
}

func (q *stalledQueries) Memo(ctx context.Context, _, _ string) (string, error) { return q.stall(ctx) }

func (q *stalledQueries) ReplaceMemo(ctx context.Context, _, _, _, _ string, _ time.Duration) (string, error) {
	return q.stall(ctx)
}

func TestQueriesOfManyKeysArePaced(t *testing.T) {
	const keys = 200
	awaitAll := func(s *scripted) {
		for _, j := range s.redeliversKeys(keys) {
			s.awaits(j)
		}
	}
	for name, cause := range map[string]func(*scripted){
		"for their holders": func(s *scripted) {
			s.redeliversKeys(keys)
			passes(3 * time.Second)
		},
		"for cancellations": awaitAll,
		"for their latest leases": func(s *scripted) {
			for key := range keys {
				s.gets(fmt.Sprint(key)).Abandon()
			}
			awaitAll(s)
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			queries := &stalledQueries{scripted: s}
			s.opts.Pool, s.opts.Cancellations = queries, queries
			s.crash()

			cause(s)

			assert.EqualValues(t, 128, queries.inFlight.Load())
			t.Cleanup(func() { passes(time.Minute) }) // a poll outlives its job's wait
		})
	}
}
