package nemesis

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// progressBound is the time within which a lock takes writes again: the 30 s of the guarantees, after
// the longest lifetime of a lease that a worker has left behind.
const progressBound = 30*time.Second + leaseLifetime

// quarantined is a write in quarantine.
type quarantined struct {
	Kind  leaseclient.Kind
	Lease string
}

// probe lets every lock that workers have asked for take a write after the last fault. The old workers
// go on, and their writes count. For each other lock a new worker tries until it succeeds.
func (c *campaign) probe(ctx context.Context) {
	c.mu.Lock()
	c.h.Calm, c.h.Targets = c.since(), slices.Sorted(maps.Keys(c.asked))
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, progressBound)
	defer cancel()
	workers, operator := harness.NewGroup(c.t), harness.NewGroup(c.t)
	// Damage that a fault has left shows when its lock is used.
	operator.Go(func() {
		for retry.Sleep(ctx, time.Second) {
			c.recoverIfClosed()
		}
	})
	const count = 2 * nemesisSlots
	for i := range count {
		workers.Go(func() {
			r := rand.New(rand.NewPCG(c.seed, uint64(i)))
			for retry.Sleep(ctx, 10*time.Millisecond) {
				c.mu.Lock()
				left := slices.DeleteFunc(stuck(&c.h), func(key string) bool { return slices.Index(c.h.Targets, key)%count != i })
				c.mu.Unlock()
				if len(left) == 0 {
					return
				}
				n := c.session(c.slots[i%nemesisSlots], -3-i, r)
				// A busy machine is no fault of the run, so this lease must not expire by it.
				n.ttl = leaseLifetime
				if n.acquire(ctx, left[r.IntN(len(left))]) {
					id := fmt.Sprint("d", c.ids.Add(1))
					n.put("document", id, "/"+id, n.body())
					n.control(ctx, "/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, n.lease))
				}
			}
		})
	}
	workers.Wait()
	cancel()
	operator.Wait()
}

// stuck lists the targets that took no write in time after the last fault.
func stuck(h *history) []string {
	took := map[string]bool{}
	for _, w := range h.Writes {
		if w.Outcome == acknowledged && w.Call >= h.Calm && w.Return <= h.Calm+progressBound {
			took[w.Target] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(h.Targets), func(key string) bool { return took[key] })
}

// unexplainedQuarantine lists writes in quarantine whose cause the guarantees do not name. Of their causes
// a run has one: the first message of a worker's own user, when RabbitMQ's answer is missing.
func unexplainedQuarantine(h *history) (out []string) {
	unproved := maps.Clone(h.Unproved)
	for _, q := range h.Quarantined {
		if q.Kind == leaseclient.KindPublish && unproved[q.Lease] > 0 {
			unproved[q.Lease]--
			continue
		}
		out = append(out, fmt.Sprintf("a write of kind %s under %s", q.Kind, q.Lease))
	}
	return out
}
