package leaseclient

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// These constants set the backoff between attempts to acquire a lock that is held. A release notice
// wakes the waiter immediately, so the backoff matters only if no notice arrives.
const (
	waitFirst = 100 * time.Millisecond
	waitMax   = time.Second
	// wakeSpread is the maximum jitter after a release notice. It prevents all of a lock's waiters
	// from retrying at the same moment.
	wakeSpread = 10 * time.Millisecond
)

// Waiter acquires leases, waiting for a limited time if the lock is held. Waiters aren't queued:
// the first request to arrive after a release gets the lease. No caller waits longer than the time
// it specified. A Waiter is safe for concurrent use.
type Waiter struct {
	store   Store
	notices *Notices
	maxWait time.Duration
	slots   chan struct{}
}

// NewWaiter returns a Waiter that allows at most maxWaiters concurrent waits, each lasting at most
// maxWait. If zero, maxWaiters defaults to 256 and maxWait to 30 seconds. If notices is nil, the
// Waiter detects releases only by polling.
func NewWaiter(store Store, notices *Notices, maxWait time.Duration, maxWaiters int) *Waiter {
	if maxWait <= 0 {
		maxWait = 30 * time.Second
	}
	if maxWaiters <= 0 {
		maxWaiters = 256
	}
	return &Waiter{store: store, notices: notices, maxWait: maxWait, slots: make(chan struct{}, maxWaiters)}
}

// Acquire calls [Store.Acquire], and retries for up to wait while another owner holds the lock. It
// fails with [CodeConflict] if wait elapses, with [CodeDeadlineExceeded] if the request's deadline
// passes first, and with [CodeRateLimited] if too many callers are already waiting. Any other
// result, including [CodeOutcomeUnknown], is returned immediately.
//
// All attempts use the same request ID, which works because the lease store doesn't save the result
// of a conflict.
func (w *Waiter) Acquire(ctx context.Context, r AcquireRequest, wait time.Duration) (*Acquired, error) {
	const op = "acquire"
	if wait < 0 || wait > w.maxWait {
		return nil, &InvalidError{Field: "wait_ms", Reason: fmt.Sprintf("must be from 0 to %d", w.maxWait.Milliseconds())}
	}
	if wait == 0 {
		return w.store.Acquire(ctx, r)
	}
	if err := r.Validate(); err != nil {
		return nil, err
	}
	select {
	case w.slots <- struct{}{}:
		defer func() { <-w.slots }()
	default:
		// Too many callers are waiting, but still try once without waiting. The lock may be free,
		// or this may be a retry of a request that already succeeded.
		if a, err := w.store.Acquire(ctx, r); CodeOf(err) != CodeConflict {
			return a, err
		}
		return nil, &Error{Code: CodeRateLimited, Op: op, RetryAfter: waitMax, Detail: "too many requests are already waiting for a lease"}
	}
	end := time.Now().Add(wait)
	// Subscribe before the first attempt, so that no release notice is missed.
	sub := w.notices.subscribe(r.Identity.LockKey())
	defer w.notices.unsubscribe(sub)
	backoff := retry.Backoff{First: waitFirst, Max: waitMax}
	for {
		a, err := w.store.Acquire(ctx, r)
		if CodeOf(err) != CodeConflict {
			return a, err
		}
		now := time.Now()
		if !now.Before(end) {
			return nil, err
		}
		late := &Error{Code: CodeDeadlineExceeded, Op: op, RetryAfter: AsError(err).RetryAfter}
		if !now.Before(r.Deadline) {
			return nil, late
		}
		// If the lease store suggests retrying sooner than the backoff would, follow its
		// suggestion.
		next := min(backoff.Next(), max(AsError(err).RetryAfter, time.Millisecond))
		next = min(next, end.Sub(now), r.Deadline.Sub(now))
		select {
		case <-time.After(next):
		case <-sub.ready:
			// Add jitter, unless the notice says that this process is next in line. Only one
			// process receives such a notice, so it can retry immediately.
			if isNext := slices.ContainsFunc(sub.take(), func(n Notice) bool { return n.Turn }); !isNext {
				retry.Sleep(ctx, rand.N(wakeSpread))
			}
			backoff.Reset()
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			// The outcome is known: no request is in flight and the last request was refused, so no
			// lease was acquired.
			late.Err = ctx.Err()
			return nil, late
		}
	}
}
