package leaseclient

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// The backoff of a waiting acquisition. A notice of a release wakes the waiter
// at once, so these pauses only matter if no notice arrives.
const (
	waitFirst = 100 * time.Millisecond
	waitMax   = time.Second
	// wakeSpread is the jitter that keeps the waiters for one lock from all
	// asking at the same moment.
	wakeSpread = 10 * time.Millisecond
)

// Waiter acquires with a bounded wait. It keeps no queue: whoever asks first
// after a release gets the lease, and nobody waits longer than they said.
// It is safe for concurrent use.
type Waiter struct {
	store   Store
	notices *Notices
	maxWait time.Duration
	slots   chan struct{}
}

// NewWaiter limits each wait to maxWait, and concurrent waits to maxWaiters.
// Zero means 30 s and 256. If notices is nil, the waiter only polls.
func NewWaiter(store Store, notices *Notices, maxWait time.Duration, maxWaiters int) *Waiter {
	if maxWait <= 0 {
		maxWait = 30 * time.Second
	}
	if maxWaiters <= 0 {
		maxWaiters = 256
	}
	return &Waiter{store: store, notices: notices, maxWait: maxWait, slots: make(chan struct{}, maxWaiters)}
}

// Acquire repeats [Store.Acquire] for up to wait while somebody else holds the
// lock. It fails with [CodeConflict] when the wait is over, with
// [CodeDeadlineExceeded] if the request's deadline comes first, and with
// [CodeRateLimited] if there are too many waiters. It returns every other result
// at once, [CodeOutcomeUnknown] included. The store does not remember a
// conflict, so all attempts use one request id.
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
		// Try once without a slot: the lock may be free, or the request may be a
		// repetition.
		if a, err := w.store.Acquire(ctx, r); CodeOf(err) != CodeConflict {
			return a, err
		}
		return nil, &Error{Code: CodeRateLimited, Op: op, RetryAfter: waitMax, Detail: "too many acquisitions are waiting"}
	}
	end := time.Now().Add(wait)
	// Subscribe before the first attempt, so that no release is missed.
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
		// If the other lease expires before the next pause ends, retry at its
		// expiry.
		next := min(backoff.Next(), max(AsError(err).RetryAfter, time.Millisecond))
		next = min(next, end.Sub(now), r.Deadline.Sub(now))
		select {
		case <-time.After(next):
		case <-sub.ready:
			// Only one process is told of its turn, so it need not spread its request.
			if isNext := slices.ContainsFunc(sub.take(), func(n Notice) bool { return n.Turn }); !isNext {
				retry.Sleep(ctx, rand.N(wakeSpread))
			}
			backoff.Reset()
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			// No request is in flight, and the last one was refused, so the
			// outcome is known.
			late.Err = ctx.Err()
			return nil, late
		}
	}
}
