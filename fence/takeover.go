package fence

import (
	"context"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// takeover is the settlement of earlier writers' commits. All Begins of the lock wait for
// it.
type takeover struct {
	done chan struct{}
	// token belongs to the lease that started the takeover. Only the commits of lower
	// tokens are settled, so a later lease may need another takeover.
	token uint64
	// upTo is the position up to which other writers' commits under the same lease are
	// settled too. It is zero until the store has reported it.
	upTo uint64
	// settled is set, before done is closed, if everything was settled.
	settled bool
	// waiters counts the waiting Begins. A failing takeover stops when there are none.
	waiters int
	// failure is the error of the last failed step.
	failure error
}

// settleOthers waits for a takeover, which settles the commits of earlier leases, and
// those of this lease's other writers up to the position upTo. The takeover outlives the
// caller's deadline, so that a worker with short deadlines does not restart it again and
// again.
//
// The result is true if everything that the caller asked for is settled. It is false if
// the takeover gave up, or was for an earlier lease or position. The caller should then
// call again.
func (c *Coordinator) settleOthers(ctx context.Context, q *lockQueue, ref leaseclient.Ref, upTo uint64) (bool, error) {
	q.mu.Lock()
	j, fresh := q.takeover, q.takeover == nil
	if fresh {
		j = &takeover{done: make(chan struct{}), token: ref.Token, upTo: upTo}
		q.takeover = j
	}
	j.waiters++
	q.mu.Unlock()
	// The coordinator's lock is taken before that of a queue, never after it.
	if fresh && !c.spawn(func() { c.runTakeover(q, j, ref.Identity) }) {
		q.finish(j)
	}
	defer func() {
		q.mu.Lock()
		j.waiters--
		q.mu.Unlock()
	}()
	select {
	case <-j.done:
		return j.settled && (j.token > ref.Token || j.token == ref.Token && j.upTo >= upTo), c.work.Err()
	case <-ctx.Done():
		q.mu.Lock()
		defer q.mu.Unlock()
		return false, errors.Join(ctx.Err(), j.failure)
	}
}

// SettleBefore waits until all commits of other writers are finished: those of earlier
// leases, and those under this lease from before a restart or a handover. A holder must
// call it before it reads data that it will change. Writes stay in order without it, but
// the holder could read stale data and write that over an accepted write. ctx bounds the
// wait, and the error names the cause of a timeout.
func (c *Coordinator) SettleBefore(ctx context.Context, ref leaseclient.Ref) error {
	if gateOff {
		return nil
	}
	q := c.retainQueue(ref.LockKey)
	defer c.releaseQueue(q)
	for {
		settled, err := c.settleOthers(ctx, q, ref, 0)
		if err != nil {
			return fmt.Errorf("settle earlier commits: %w", err)
		}
		if settled {
			return nil
		}
	}
}

// finish ends a takeover and lets its waiters go.
func (q *lockQueue) finish(j *takeover) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.takeover = nil
	close(j.done)
}

// runTakeover settles until the store says that nothing is left.
func (c *Coordinator) runTakeover(q *lockQueue, j *takeover, id leaseclient.Identity) {
	s := c.newSettler(id, leaseclient.ClaimRequest{
		LockKey: q.lockKey, Mode: leaseclient.ClaimBefore, Token: j.token, Writer: c.name, UpTo: j.upTo,
	})
	defer func() {
		q.finish(j)
		// Release the claim, because the log may have newer entries of other writers.
		s.unclaim()
		// The queue may have been kept only for this takeover.
		c.releaseQueue(c.retainQueue(q.lockKey))
	}()
	s.run(c.work, func(claimed *leaseclient.Claimed, _ []leaseclient.Outcome, err error) bool {
		j.upTo, j.settled = max(j.upTo, claimed.UpTo), claimed.Settled
		s.request.UpTo = j.upTo
		if err == nil {
			return j.settled
		}
		c.reportFailure("settle earlier commits", err)
		q.mu.Lock()
		defer q.mu.Unlock()
		j.failure = err
		return j.waiters == 0
	})
}
