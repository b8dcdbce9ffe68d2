package leaseclient

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// Bounds of the keeper's times.
const (
	// minMargin is the least safety margin before the end of a lease.
	minMargin = 500 * time.Millisecond
	// maxSleep caps every wait of the keeper. Go's timers stop while the machine is
	// suspended, so the keeper checks the boot clock this often to notice an expiry
	// after the machine resumes.
	maxSleep = 250 * time.Millisecond
	// retryFirst and retryMax bound the pause after a failed renewal.
	retryFirst = 100 * time.Millisecond
	retryMax   = 2 * time.Second
	// maxGapSpread limits the random delay before a keeper renews because it may
	// have missed a notice.
	maxGapSpread = time.Second
)

// Margin is the safety margin of a TTL: a tenth of it, at least half a second,
// and never more than half of the TTL.
func Margin(ttl time.Duration) time.Duration {
	return min(max(ttl/10, minMargin), ttl/2)
}

// KeeperOptions configure a [Keeper].
type KeeperOptions struct {
	// Store renews and releases.
	Store Store
	// Clock must count suspension; nil means [SystemClock].
	Clock Clock
	// Acquired is the grant. It may be a replayed one: the expiry is then counted
	// from the store's latest reply.
	Acquired *Acquired
	// Adopted means that another process owns the lease. The keeper then inspects
	// the lease by its id, and neither renews nor releases it.
	Adopted bool
	// Renewable means that StarIntel has granted the adopted lease, as in [Adopted].
	// The keeper then renews it and may release it like its own.
	Renewable bool
	// Notices, if set, tell the keeper at once when its lease is revoked or
	// released.
	Notices *Notices
	// OnRenewed and OnFailed, when set, are told about every renewal. They are
	// called from the keeper's own goroutine and must not block.
	OnRenewed func(l Lease)
	OnFailed  func(l Lease, err error)
	// OnAttempt, if set, is called after every automatic renewal, successful or not.
	// It must not block.
	OnAttempt func(a Attempt)
	// OnLost, when set, is called once, in a goroutine of its own, when the lease is
	// lost, for whatever reason.
	OnLost func(k *Keeper)
}

// Keeper renews one lease and reports its loss once. It authorizes nothing: it only
// advises a worker to stop, and the store decides about every commit.
//
// Its methods are safe for concurrent use.
type Keeper struct {
	opts KeeperOptions
	stop context.CancelFunc
	done chan struct{}
	lost chan struct{}
	sub  *subscription

	// renewals counts the renewals in flight.
	renewals sync.WaitGroup

	mu    sync.Mutex
	lease Lease
	// expiry is the boot time until which the lease is known to last.
	expiry time.Duration
	loss   Loss
	isLost bool
}

// StartKeeper starts to renew a lease. The keeper stops when the lease is lost or
// [Keeper.Stop] is called, and [Keeper.Wait] waits for that. When ctx ends, the
// lease is lost with [LossShuttingDown].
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
	// Subscribe before anybody else can see the keeper, so that no notice is missed.
	k.sub = o.Notices.subscribe(k.lease.LockKey)
	go k.run(ctx)
	return k
}

// localExpiry converts a lease's expiry to boot time, counting from the moment when the
// request was sent. The store decided later than that, so the real expiry is never
// earlier than the result.
func localExpiry(expires, now StoreTime, sent time.Duration) time.Duration {
	return sent + expires.Sub(now)
}

// Lost is closed when the lease is lost.
func (k *Keeper) Lost() <-chan struct{} { return k.lost }

// Loss returns why the lease was lost. The reason is empty while the lease is held.
func (k *Keeper) Loss() Loss {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.loss
}

// Lease returns the lease from the store's latest reply.
func (k *Keeper) Lease() Lease {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lease
}

// Remaining is the time for which the lease certainly lasts, by the boot clock. It
// is zero after a loss. Use it for display and for deadlines, never to authorize a
// write.
func (k *Keeper) Remaining() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isLost {
		return 0
	}
	return max(0, k.expiry-k.opts.Clock.Boot())
}

// Stop stops the keeper, and reports the lease as lost for the given reason. Only
// the first reason is kept.
func (k *Keeper) Stop(reason LossReason) { k.markLost(reason, nil) }

// Wait returns when the keeper's goroutine has ended.
func (k *Keeper) Wait() { <-k.done }

// Release releases the lease. It reports the loss, with [LossReleased], before it
// sends the request, because nobody may rely on the lease from then on. If this
// owner no longer holds the lease, the result is an [*Error] with [CodeLost].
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

// Adopted reports whether the lease is another process's.
func (k *Keeper) Adopted() bool { return k.opts.Adopted }

// isWatchOnly reports whether somebody else renews the lease.
func (k *Keeper) isWatchOnly() bool { return k.opts.Adopted && !k.opts.Renewable }

// errAcquirerOnly returns the error for an operation that only the acquirer of a lease
// may perform.
func errAcquirerOnly(op string) error {
	return &Error{Code: CodeLost, Op: op, Detail: "an adopted lease is renewed and released by the process that acquired it"}
}

// markLost records the first reason and wakes everybody.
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

// run renews until the lease is lost.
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
				// A notice may have been missed, so renew soon. The random delay
				// keeps the keepers from all asking at once.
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
			// Return whatever the reply was. A stopped keeper does not extend its
			// lease, so the next renewal would be due at once.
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
			// A failed renewal never ends the loop. The next renewal has a request id of its
			// own: renewing twice does no harm.
			lastErr = err
			if k.opts.OnFailed != nil {
				k.opts.OnFailed(l, err)
			}
			next = k.opts.Clock.Boot() + backoff.Next()
		}
	}
}

// expiryReason distinguishes a lease that has reached its maximum lifetime from one
// that was not renewed in time.
func (k *Keeper) expiryReason(l Lease) LossReason {
	if l.ExpiresAt >= l.LastInstant() {
		return LossMaxLifetime
	}
	return LossExpired
}

// snapshot returns the lease and its local end.
func (k *Keeper) snapshot() (Lease, time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lease, k.expiry
}

// nextRenewal returns the boot time of the next renewal: when a third of the TTL has
// passed, or up to a tenth sooner, so that sidecars which started together do not
// renew together. A lease at its maximum lifetime is not renewed.
//
// The time is rounded to one of forty ticks per third of the TTL, so that the leases
// of one process renew in groups. Waking up is most of the cost of a renewal, and
// the lease store syncs its log once for a whole group.
func (k *Keeper) nextRenewal() time.Duration {
	l, end := k.snapshot()
	if l.ExpiresAt >= l.LastInstant() {
		return end
	}
	third := l.TTL() / 3
	if k.isWatchOnly() {
		// The end of an adopted lease moves when its acquirer renews, not when the keeper inspects it.
		now := k.opts.Clock.Boot()
		left := (end - Margin(l.TTL()) - now) / 2
		return now + min(third, max(left, retryFirst)) - rand.N(retryFirst/2)
	}
	beat := third / 40
	return (end - l.TTL() + third - rand.N(3*beat+1)).Truncate(beat)
}

// waitResult says why a wait of the keeper ended.
type waitResult int

const (
	waitElapsed waitResult = iota
	waitGap
	waitStopped
)

// wait sleeps until d has passed, ctx ends, or a notice arrives. A notice about this
// lease marks it as lost.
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
