package fence

import "context"

// refusal follows the ending of a refused or cancelled commit on its way to the store.
type refusal struct {
	c *Coordinator
	// stored is closed when the commit has left the log, and no copy of its Begin can bring it back.
	stored chan struct{}
}

// AwaitOutcomeStored waits until a commit that was ended as refused or cancelled has left the log. Until then a
// settler can still send the effect, so nobody may be told that nothing was written. The result is false
// if ctx ends first. If the commit is [Accepted.Late] afterwards, a settler may have ended it first.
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
	// As after a withdrawal, new commits wait. A settler could otherwise send this one behind them.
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

// await reports whether the store has the ending before ctx or the coordinator ends.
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

// trackRefusal returns the receiver of the ending for which [Accepted.AwaitOutcomeStored] waits.
func (c *Coordinator) trackRefusal(a *Accepted) outcomeWaiter {
	r := &refusal{c: c, stored: make(chan struct{})}
	a.refusal = r
	return outcomeWaiter{onStored: func() { close(r.stored) }}
}
