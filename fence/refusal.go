package fence

import "context"

// refusal tracks whether the store has recorded the outcome of a refused or cancelled commit.
type refusal struct {
	c *Coordinator
	// stored is closed once the commit has been removed from the log and no delayed copy of its
	// Begin request can add it again.
	stored chan struct{}
}

// AwaitOutcomeStored waits until a commit that was ended as refused or cancelled has been removed
// from the commit log. Until then a settler can still send the write, so the worker must not be
// told that nothing was written. AwaitOutcomeStored returns false if ctx is done first.
//
// If [Accepted.Late] is true afterwards, a settler may have finished the commit before the store
// received this outcome.
func (a *Accepted) AwaitOutcomeStored(ctx context.Context) bool {
	r := a.refusal
	if r == nil {
		return true
	}
	q := r.c.retainQueue(a.lockKey)
	call := &storeCall{identity: a.ref.Identity, since: r.c.opts.Clock.Boot()}
	q.pendingEndCall.CompareAndSwap(nil, call)
	leave := func() {
		q.pendingEndCall.CompareAndSwap(call, nil)
		r.c.releaseQueue(q)
	}
	if r.await(ctx) {
		leave()
		return true
	}
	// Block new commits until the store has this commit's outcome, as withdraw does. Until then the
	// commit is still in the log, so another process could send it after newer commits, out of
	// order.
	release := q.hold(a.Commit.Kind)
	rest := func() {
		r.await(r.c.work)
		release()
		leave()
	}
	if !r.c.spawn(rest) {
		rest()
	}
	return false
}

// await waits until the store has recorded the outcome. It returns false if ctx is done or the
// coordinator shuts down first.
func (r *refusal) await(ctx context.Context) bool {
	select {
	case <-r.stored:
	case <-ctx.Done():
	case <-r.c.work.Done():
	}
	select {
	case <-r.stored:
		return true
	default:
		return false
	}
}

// trackRefusal attaches a [refusal] to the commit. It returns the waiter that wakes
// [Accepted.AwaitOutcomeStored] once the commit's outcome is stored.
func (c *Coordinator) trackRefusal(a *Accepted) outcomeWaiter {
	r := &refusal{c: c, stored: make(chan struct{})}
	a.refusal = r
	return outcomeWaiter{onStored: func() { close(r.stored) }}
}
