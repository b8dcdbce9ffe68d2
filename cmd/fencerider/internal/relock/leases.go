package relock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/leaseclient"
)

// MaxLeases is how many leases a run keeps at once. Leases that are just being acquired or released
// are not counted.
const MaxLeases = 128

// Bounds of the work on one lease.
const (
	leaseCallTimeout = 5 * time.Second
	// maxRemembered bounds the locks that a run remembers as busy or stuck.
	maxRemembered = 10_000
	// takenPause is longer than any run: a run never acquires a lease again that was taken away.
	takenPause = 365 * 24 * time.Hour
)

// leases are the leases of a run. It is safe for concurrent use, but only one caller at a time may use a given lock.
type leases struct {
	o        *Options
	acquirer *acquire.Acquirer

	mu sync.Mutex
	// held has the leases by lock key. order has their keys; the lease that was used longest ago is
	// the first.
	held  map[string]*held
	order []string
	// waited has the locks whose holder did not release them in time.
	waited map[string]bool
}

// held is one lease.
type held struct {
	keeper *leaseclient.Keeper
	used   bool
}

// newLeases returns the leases of a run.
func newLeases(o *Options) *leases {
	acquirer := acquire.New(acquire.Options{Store: o.Store, Deadline: leaseCallTimeout, OnResult: o.Leased})
	return &leases{o: o, acquirer: acquirer, held: map[string]*held{}, waited: map[string]bool{}}
}

// use returns the lease of an identity, and acquires it if needed.
func (l *leases) use(ctx context.Context, id leaseclient.Identity, key string) (leaseclient.Ref, error) {
	l.mu.Lock()
	h, waited := l.held[key], l.waited[key]
	if h != nil {
		h.used = true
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
		l.remember(key)
		return leaseclient.Ref{}, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Err: err}
	case err != nil:
		return leaseclient.Ref{}, err
	}
	l.mu.Lock()
	l.held[key] = &held{keeper: k, used: true}
	l.order = append(l.order, key)
	l.mu.Unlock()
	lease := k.Lease()
	return lease.Ref(), nil
}

// done ends the use of a lease. Unused leases above [MaxLeases] are released.
func (l *leases) done(ctx context.Context, key string) {
	l.mu.Lock()
	if h := l.held[key]; h != nil {
		h.used = false
		i := slices.Index(l.order, key)
		l.order = append(slices.Delete(l.order, i, i+1), key)
	}
	var over []*held
	for i := 0; i < len(l.order) && len(l.held) > MaxLeases; {
		if h := l.held[l.order[i]]; !h.used {
			over = append(over, h)
			delete(l.held, l.order[i])
			l.order = slices.Delete(l.order, i, i+1)
			continue
		}
		i++
	}
	l.mu.Unlock()
	for _, h := range over {
		l.release(ctx, h)
	}
}

// remember records that the wait for a lock's holder has timed out.
func (l *leases) remember(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waited) >= maxRemembered {
		clear(l.waited)
	}
	l.waited[key] = true
}

// dropLostLease removes a lost lease, and finds out whether it may be acquired again. It returns an error if an operator has
// taken the lease away.
func (l *leases) dropLostLease(ctx context.Context, key, leaseID string) error {
	ctx = context.WithoutCancel(ctx)
	l.mu.Lock()
	h := l.held[key]
	if h == nil || h.keeper.Lease().LeaseID != leaseID {
		// Another call has already handled this loss.
		l.mu.Unlock()
		return nil
	}
	delete(l.held, key)
	i := slices.Index(l.order, key)
	l.order = slices.Delete(l.order, i, i+1)
	l.mu.Unlock()
	h.keeper.Stop(leaseclient.LossReleased)
	h.keeper.Wait()
	lease := h.keeper.Lease()
	l.acquirer.Lost(lease, leaseclient.LossRenewalRejected, takenPause)
	return l.acquirer.Allowed(ctx, lease.Identity)
}

// acquire acquires a lease and starts its keeper. A holder is waited for once.
func (l *leases) acquire(ctx context.Context, id leaseclient.Identity, waited bool) (*leaseclient.Keeper, error) {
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

// release releases a lease. If that fails, the lease expires.
func (l *leases) release(ctx context.Context, h *held) {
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
	if l.o.Released != nil {
		l.o.Released(h.keeper.Lease(), c, err)
	}
}

// close releases all leases.
func (l *leases) close(ctx context.Context) {
	l.mu.Lock()
	all := l.held
	l.held, l.order = map[string]*held{}, nil
	l.mu.Unlock()
	var group sync.WaitGroup
	slots := make(chan struct{}, parallel)
	for _, h := range all {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			l.release(ctx, h)
		})
	}
	group.Wait()
}
