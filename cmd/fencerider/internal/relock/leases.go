package relock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/leaseclient"
)

// MaxLeases is the maximum number of leases that a relock run holds at once, not counting leases
// that are being acquired or released.
const MaxLeases = 128

// Limits for acquiring and tracking leases.
const (
	leaseCallTimeout = 5 * time.Second
	// maxRemembered limits how many timed-out locks a run remembers. A lock times out if the run
	// waits too long for its lease, or for its unfinished writes.
	maxRemembered = 10_000
	// reacquireBlockTime is how long a revoked or force-released lease is blocked from being
	// acquired again. It is longer than any run, so the block is effectively permanent.
	reacquireBlockTime = 365 * 24 * time.Hour
)

// leaseCache holds the leases that a relock run has acquired. It is safe for concurrent use, but
// only one caller at a time may use a given lock.
type leaseCache struct {
	o        *Options
	acquirer *acquire.Acquirer

	mu sync.Mutex
	// held maps lock keys to their leases. lru lists the same lock keys, least recently used first.
	held map[string]*heldLease
	lru  []string
	// timedOut is the set of locks whose holder didn't release them in time. The run doesn't wait
	// for these locks again.
	timedOut map[string]bool
}

// heldLease is a cached lease. It isn't evicted while inUse is set.
type heldLease struct {
	keeper *leaseclient.Keeper
	inUse  bool
}

// newLeaseCache returns an empty lease cache.
func newLeaseCache(o *Options) *leaseCache {
	acquirer := acquire.New(acquire.Options{Store: o.Store, Deadline: leaseCallTimeout, OnResult: o.OnAcquire})
	return &leaseCache{o: o, acquirer: acquirer, held: map[string]*heldLease{}, timedOut: map[string]bool{}}
}

// checkOut returns the lease for id, whose lock key is key, and acquires the lease first if the
// cache doesn't hold it. The lease is marked as in use until checkIn is called.
func (l *leaseCache) checkOut(ctx context.Context, id leaseclient.Identity, key string) (leaseclient.Ref, error) {
	l.mu.Lock()
	h, waited := l.held[key], l.timedOut[key]
	if h != nil {
		h.inUse = true
	}
	l.mu.Unlock()
	switch {
	case h != nil && h.keeper.Loss().Reason == "":
		lease := h.keeper.Lease()
		return lease.Ref(), nil
	case h != nil:
		if err := l.dropLostLease(ctx, key, h.keeper.Lease().LeaseID); err != nil {
			return leaseclient.Ref{}, err
		}
	}
	k, err := l.acquire(ctx, id, waited)
	switch code := leaseclient.CodeOf(err); {
	case code == leaseclient.CodeConflict, code == leaseclient.CodeDeadlineExceeded:
		l.recordTimeout(key)
		return leaseclient.Ref{}, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Err: err}
	case err != nil:
		return leaseclient.Ref{}, err
	}
	l.mu.Lock()
	l.held[key] = &heldLease{keeper: k, inUse: true}
	l.lru = append(l.lru, key)
	l.mu.Unlock()
	lease := k.Lease()
	return lease.Ref(), nil
}

// checkIn marks a lease as no longer in use. If the cache holds more than [MaxLeases] leases, it
// releases the least recently used idle ones.
func (l *leaseCache) checkIn(ctx context.Context, key string) {
	l.mu.Lock()
	if h := l.held[key]; h != nil {
		h.inUse = false
		i := slices.Index(l.lru, key)
		l.lru = append(slices.Delete(l.lru, i, i+1), key)
	}
	var over []*heldLease
	for i := 0; i < len(l.lru) && len(l.held) > MaxLeases; {
		if h := l.held[l.lru[i]]; !h.inUse {
			over = append(over, h)
			delete(l.held, l.lru[i])
			l.lru = slices.Delete(l.lru, i, i+1)
			continue
		}
		i++
	}
	l.mu.Unlock()
	for _, h := range over {
		l.release(ctx, h)
	}
}

// recordTimeout remembers that waiting for a lock timed out, so that later attempts don't wait for
// it again.
func (l *leaseCache) recordTimeout(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.timedOut) >= maxRemembered {
		clear(l.timedOut)
	}
	l.timedOut[key] = true
}

// dropLostLease removes a lost lease from the cache and checks whether it may be acquired again. It
// returns an error if an operator revoked or force-released the lease.
func (l *leaseCache) dropLostLease(ctx context.Context, key, leaseID string) error {
	ctx = context.WithoutCancel(ctx)
	l.mu.Lock()
	h := l.held[key]
	if h == nil || h.keeper.Lease().LeaseID != leaseID {
		// Another goroutine has already removed the lost lease.
		l.mu.Unlock()
		return nil
	}
	delete(l.held, key)
	i := slices.Index(l.lru, key)
	l.lru = slices.Delete(l.lru, i, i+1)
	l.mu.Unlock()
	h.keeper.Stop(leaseclient.LossReleased)
	h.keeper.Wait()
	lease := h.keeper.Lease()
	l.acquirer.RecordLoss(lease, leaseclient.LossRenewalRejected, reacquireBlockTime)
	return l.acquirer.CheckAllowed(ctx, lease.Identity)
}

// acquire acquires the lease for id and starts renewing it in the background. If another process
// holds the lease, acquire waits for up to [Options].Wait. It doesn't wait if waited is set, which
// means that an earlier wait for this lock timed out.
func (l *leaseCache) acquire(ctx context.Context, id leaseclient.Identity, waited bool) (*leaseclient.Keeper, error) {
	r := acquire.Request{AcquireRequest: leaseclient.AcquireRequest{
		Identity: id, Owner: l.o.Owner, ExecutionID: l.o.Execution, JobID: leaseclient.NewID("job"), TraceID: leaseclient.NewID("trace"),
	}}
	if !waited {
		r.Wait = l.o.Wait
	}
	a, err := l.acquirer.Acquire(ctx, r)
	if err != nil {
		return nil, err
	}
	return leaseclient.StartKeeper(context.WithoutCancel(ctx), leaseclient.KeeperOptions{Store: l.o.Store, Acquired: a}), nil
}

// release stops renewing a lease and releases it. If the release fails, the lease is left to
// expire.
func (l *leaseCache) release(ctx context.Context, h *heldLease) {
	ctx, cancel := context.WithTimeout(ctx, leaseCallTimeout)
	defer cancel()
	c := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(leaseCallTimeout)}
	lost := h.keeper.Loss().Reason != ""
	h.keeper.Stop(leaseclient.LossReleased)
	h.keeper.Wait()
	if lost {
		return
	}
	_, err := h.keeper.Release(ctx, c)
	if l.o.OnRelease != nil {
		l.o.OnRelease(h.keeper.Lease(), c, err)
	}
}

// close releases all leases in the cache.
func (l *leaseCache) close(ctx context.Context) {
	l.mu.Lock()
	all := l.held
	l.held, l.lru = map[string]*heldLease{}, nil
	l.mu.Unlock()
	var group sync.WaitGroup
	slots := make(chan struct{}, concurrency)
	for _, h := range all {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			l.release(ctx, h)
		})
	}
	group.Wait()
}
