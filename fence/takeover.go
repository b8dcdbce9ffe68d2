package fence

import (
	"context"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// takeover is a background settlement of the commits that earlier writers left in a lock's commit
// log. All Begins of the lock wait for it.
type takeover struct {
	done chan struct{}
	// token is the fencing token of the lease that started the takeover. The takeover only finishes
	// the commits of earlier leases, which have lower tokens. A lease with a higher token may
	// therefore need another takeover.
	token uint64
	// upTo is a position in the commit log. Other processes may have written under the same lease,
	// and the takeover also finishes their commits up to this position. It is zero until the store
	// has reported the position.
	upTo uint64
	// settled reports whether the takeover settled all of its commits. It is set before done is
	// closed.
	settled bool
	// waiters counts the callers that are waiting for the takeover. After a failed step, the
	// takeover gives up if there are no waiters.
	waiters int
	// failure is the error of the last failed step.
	failure error
}

// settleOthers starts or joins a takeover and waits for it. The takeover settles the commits of
// earlier leases, and the commits of this lease's other writers up to the log position upTo. It
// continues after the caller's deadline, so that a worker with short deadlines doesn't restart it
// over and over.
//
// settleOthers returns true if all of those commits are settled. It returns false if the takeover
// gave up, or had been started for an earlier lease or position. The caller should then call
// settleOthers again.
func (c *Coordinator) settleOthers(ctx context.Context, q *lockQueue, ref leaseclient.Ref, upTo uint64) (bool, error) {
	q.mu.Lock()
	j, fresh := q.takeover, q.takeover == nil
	if fresh {
		j = &takeover{done: make(chan struct{}), token: ref.Token, upTo: upTo}
		q.takeover = j
	}
	j.waiters++
	q.mu.Unlock()
	// Call spawn only after unlocking q.mu, because spawn locks c.mu, which must never be acquired
	// after q.mu.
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

// SettleBefore waits until all commits of other writers are finished. That includes the commits of
// earlier leases, and commits made under this lease before a restart or a handover.
//
// A lease holder must call SettleBefore before reading data that it intends to modify. Writes stay
// in order even without the call, but the holder could read stale data and then overwrite an
// accepted write. ctx limits the wait, and a timeout error includes the reason why settlement was
// failing.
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

// finish marks a takeover as complete and wakes its waiters.
func (q *lockQueue) finish(j *takeover) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.takeover = nil
	close(j.done)
}

// runTakeover settles earlier writers' commits until the store reports that none are left, or until
// a step fails while no caller is waiting.
func (c *Coordinator) runTakeover(q *lockQueue, j *takeover, id leaseclient.Identity) {
	s := c.newSettler(id, leaseclient.ClaimRequest{
		LockKey: q.lockKey, Mode: leaseclient.ClaimBefore, Token: j.token, Writer: c.name, UpTo: j.upTo,
	})
	defer func() {
		q.finish(j)
		// Release the claim (the exclusive right to finish this lock's commits) instead of letting
		// it expire. The log may contain newer commits from other processes, and they need the
		// claim to be free.
		s.unclaim()
		// Retain and release the queue to delete it if only this takeover was keeping it alive.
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
