package leaseclient

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// These constants control the timing of a [Keeper].
const (
	// minMargin is the lower bound that [Margin] applies to the safety margin before a lease
	// expires.
	minMargin = 500 * time.Millisecond
	// maxSleep is how often the boot clock is polled while a [Keeper] waits. Go's timers stop while
	// the machine is suspended, so polling is needed to notice promptly after a resume that a lease
	// has expired.
	maxSleep = 250 * time.Millisecond
	// retryFirst and retryMax are the initial and maximum backoff after a failed renewal.
	retryFirst = 100 * time.Millisecond
	retryMax   = 2 * time.Second
	// maxGapSpread is the maximum jitter before the extra renewal that a [Keeper] makes when it may
	// have missed a release or revocation notice.
	maxGapSpread = time.Second
)

// Margin returns the safety margin for a lease with the given TTL. If renewals are failing, a
// [Keeper] reports the lease as lost this long before it expires. The margin is a tenth of the TTL
// or half a second, whichever is longer, but never more than half of the TTL.
func Margin(ttl time.Duration) time.Duration {
	return min(max(ttl/10, minMargin), ttl/2)
}

// KeeperOptions configures a [Keeper].
type KeeperOptions struct {
	// Store is the lease store used to renew and release the lease.
	Store Store
	// Clock measures the lease's remaining time, and must keep running while the machine is
	// suspended. It defaults to [SystemClock].
	Clock Clock
	// Acquired is the result of acquiring the lease. It may be the replayed result of a retried
	// request, in which case the remaining time is measured from the lease store's latest reply.
	Acquired *Acquired
	// Adopted means that another process owns the lease. Unless Renewable is set, the Keeper only
	// polls the lease's state, and never renews or releases the lease.
	Adopted bool
	// Renewable means that the adopted lease was granted by StarIntel, an external lease service
	// (see [Adopted].Renewable). The Keeper then renews the lease and can release it, as if this
	// process had acquired it.
	Renewable bool
	// Notices, if set, notifies the Keeper immediately when its lease is revoked or released.
	Notices *Notices
	// OnRenewed and OnFailed are optional callbacks for successful and failed renewals. They are
	// called synchronously during the renewal, and must not block.
	OnRenewed func(l Lease)
	OnFailed  func(l Lease, err error)
	// OnAttempt, if set, is called after every automatic renewal, successful or not.
	// It must not block.
	OnAttempt func(a Attempt)
	// OnLost, if set, is called once, in its own goroutine, when the lease is lost for any reason.
	OnLost func(k *Keeper)
}

// Keeper renews a lease in the background, and reports exactly once when the lease is lost. The
// report only tells the worker to stop. A Keeper never authorizes writes, because the lease store
// checks the lease for every commit.
//
// Its methods are safe for concurrent use.
type Keeper struct {
	opts KeeperOptions
	stop context.CancelFunc
	done chan struct{}
	lost chan struct{}
	sub  *subscription

	// renewals tracks the goroutines of in-flight renewals.
	renewals sync.WaitGroup

	mu    sync.Mutex
	lease Lease
	// expiry is the local boot clock reading until which the lease is known to be valid.
	expiry time.Duration
	loss   Loss
	isLost bool
}

// StartKeeper starts renewing a lease in the background. The Keeper runs until the lease is lost or
// [Keeper.Stop] is called; use [Keeper.Wait] to wait for it to exit. When ctx is done, the lease is
// reported as lost with the reason [LossShuttingDown].
func StartKeeper(ctx context.Context, o KeeperOptions) *Keeper {
	if o.Clock == nil {
		o.Clock = SystemClock()
	}
	ctx, stop := context.WithCancel(ctx)
	k := &Keeper{
		opts: o, stop: stop, done: make(chan struct{}), lost: make(chan struct{}),
		lease:  o.Acquired.Lease,
		expiry: localExpiry(o.Acquired.Lease.ExpiresAt, o.Acquired.Now, o.Acquired.Sent),
	}
	// Subscribe before returning the Keeper, so that it can't miss a release or revocation notice.
	k.sub = o.Notices.subscribe(k.lease.LockKey)
	go k.run(ctx)
	return k
}

// localExpiry converts a lease's expiry time from the lease store's clock to the local boot clock.
// It counts the remaining time from when the request was sent. The store processed the request
// later than that, so the result is never later than the real expiry.
func localExpiry(expires, now StoreTime, sent time.Duration) time.Duration {
	return sent + expires.Sub(now)
}

// Lost returns a channel that is closed when the lease is lost.
func (k *Keeper) Lost() <-chan struct{} { return k.lost }

// Loss returns why the lease was lost. Its Reason is empty while the lease is still held.
func (k *Keeper) Loss() Loss {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.loss
}

// Lease returns the lease as of the lease store's most recent reply.
func (k *Keeper) Lease() Lease {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lease
}

// Remaining returns the minimum time until the lease expires, measured by the local boot clock, or
// zero if the lease has been lost. Use it for display and for setting deadlines, but never to
// authorize a write.
func (k *Keeper) Remaining() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isLost {
		return 0
	}
	return max(0, k.expiry-k.opts.Clock.Boot())
}

// Stop stops renewing the lease and reports it as lost for the given reason. If the lease was
// already lost, the original reason is preserved.
func (k *Keeper) Stop(reason LossReason) { k.markLost(reason, nil) }

// Wait blocks until the Keeper's goroutine has exited.
func (k *Keeper) Wait() { <-k.done }

// Release releases the lease. It reports the lease as lost, with the reason [LossReleased], before
// it sends the request, because the lease can't be relied on once the request is in flight. If this
// owner no longer holds the lease, Release returns an [*Error] with the code [CodeLost].
func (k *Keeper) Release(ctx context.Context, call Call) (*Released, error) {
	if k.isWatchOnly() {
		return nil, errAcquirerOnly("release")
	}
	k.Stop(LossReleased)
	l := k.Lease()
	return k.opts.Store.Release(ctx, ReleaseRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID,
		PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
}

// Adopted reports whether the lease was acquired by another process.
func (k *Keeper) Adopted() bool { return k.opts.Adopted }

// isWatchOnly reports whether another process renews the lease, so that k only monitors it.
func (k *Keeper) isWatchOnly() bool { return k.opts.Adopted && !k.opts.Renewable }

// errAcquirerOnly returns the error for trying to renew or release a lease that another process
// acquired.
func errAcquirerOnly(op string) error {
	return &Error{Code: CodeLost, Op: op, Detail: "only the process that acquired this lease can renew or release it"}
}

// markLost marks the lease as lost, stops the renewals and notifies the waiters. Only the first
// call has any effect.
func (k *Keeper) markLost(reason LossReason, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isLost {
		return
	}
	k.isLost = true
	k.loss = Loss{Reason: reason, Err: err}
	close(k.lost)
	k.stop()
	if k.opts.OnLost != nil {
		go k.opts.OnLost(k)
	}
}

// run is the Keeper's main loop. It renews the lease until the lease is lost.
func (k *Keeper) run(ctx context.Context) {
	defer close(k.done)
	defer k.renewals.Wait()
	defer k.stop()
	defer k.opts.Notices.unsubscribe(k.sub)
	backoff := retry.Backoff{First: retryFirst, Max: retryMax}
	var lastErr error
	next := k.nextRenewal()
	for {
		l, end := k.snapshot()
		deadline := end - Margin(l.TTL())
		switch now := k.opts.Clock.Boot(); {
		case now >= end:
			k.markLost(k.expiryReason(l), lastErr)
			return
		case now >= deadline && lastErr != nil:
			k.markLost(LossBackendUnavailable, lastErr)
			return
		case now < next:
			until := min(next, end)
			if lastErr != nil {
				until = min(until, deadline)
			}
			sleep := until - now
			if !k.opts.Notices.clockWatched() {
				sleep = min(sleep, maxSleep)
			}
			switch k.wait(ctx, sleep, l) {
			case waitElapsed:
			case waitGap:
				// A release or revocation notice may have been missed, so check the lease by
				// renewing it soon. The jitter prevents all leases from being renewed at the same
				// moment.
				next = min(next, now+rand.N(min(maxGapSpread, l.TTL()/10)+1))
			case waitStopped:
				k.markLost(LossShuttingDown, ctx.Err())
				return
			}
			continue
		}
		err := k.renewInGoroutine(ctx, l, end)
		switch {
		case ctx.Err() != nil:
			// Exit even if the renewal succeeded. A stopped Keeper no longer updates the lease's
			// expiry, so it would otherwise renew again immediately, in a busy loop.
			k.markLost(LossShuttingDown, ctx.Err())
			return
		case err == nil:
			lastErr = nil
			backoff.Reset()
			next = k.nextRenewal()
		case CodeOf(err) == CodeLost:
			k.markLost(LossRenewalRejected, err)
			return
		default:
			// Retry after any other error, with backoff. The retry uses a new request ID, which is
			// safe because renewing a lease twice is harmless.
			lastErr = err
			if k.opts.OnFailed != nil {
				k.opts.OnFailed(l, err)
			}
			next = k.opts.Clock.Boot() + backoff.Next()
		}
	}
}

// expiryReason returns why the lease expired: either it reached its maximum lifetime, or it wasn't
// renewed in time.
func (k *Keeper) expiryReason(l Lease) LossReason {
	if l.ExpiresAt >= l.LastInstant() {
		return LossMaxLifetime
	}
	return LossExpired
}

// snapshot returns the lease and its expiry time on the local boot clock.
func (k *Keeper) snapshot() (Lease, time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lease, k.expiry
}

// nextRenewal returns the local boot clock reading at which to renew the lease next. A lease is
// renewed after a third of its TTL. Jitter shortens that interval by up to 10%, so that sidecars
// that started together don't renew together. A lease that can't be extended because of its maximum
// lifetime isn't renewed again.
//
// The result is rounded down to a multiple of 1/40 of the interval, so that a process renews its
// leases in batches. Batching helps because waking the process is most of the cost of a renewal,
// and because the lease store can sync its log to disk once per batch.
func (k *Keeper) nextRenewal() time.Duration {
	l, end := k.snapshot()
	if l.ExpiresAt >= l.LastInstant() {
		return end
	}
	third := l.TTL() / 3
	if k.isWatchOnly() {
		// Polling an adopted lease doesn't extend it; only its owner's renewals do. Poll more often
		// as the lease approaches its expiry.
		now := k.opts.Clock.Boot()
		left := (end - Margin(l.TTL()) - now) / 2
		return now + min(third, max(left, retryFirst)) - rand.N(retryFirst/2)
	}
	beat := third / 40
	return (end - l.TTL() + third - rand.N(3*beat+1)).Truncate(beat)
}

// waitResult is the reason why a call to Keeper.wait returned.
type waitResult int

const (
	waitElapsed waitResult = iota
	waitGap
	waitStopped
)

// wait blocks until d has elapsed, ctx is done or a notice arrives. If a notice says that l was
// released or revoked, wait marks the lease as lost.
func (k *Keeper) wait(ctx context.Context, d time.Duration, l Lease) waitResult {
	t := time.NewTimer(max(d, time.Millisecond))
	defer t.Stop()
	select {
	case <-t.C:
		return waitElapsed
	case <-ctx.Done():
		return waitStopped
	case <-k.sub.ready:
	}
	out := waitElapsed
	for _, n := range k.sub.take() {
		switch {
		case n.Gap:
			out = waitGap
		case n.LeaseID != l.LeaseID || n.Token != l.Token:
		case n.State == StateRevoked:
			k.markLost(LossRevoked, nil)
		case n.Forced:
			k.markLost(LossForceReleased, nil)
		default:
			k.markLost(LossReleased, nil)
		}
	}
	if ctx.Err() != nil {
		return waitStopped
	}
	return out
}
