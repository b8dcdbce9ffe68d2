package leases

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// busyAfter is how long a caller can wait for the writes of earlier leases to complete before the
// key is reported as busy.
const busyAfter = 250 * time.Millisecond

// pendingOp is a lease acquisition or release in progress, which callers can wait for.
type pendingOp struct {
	// done is closed when the operation completes. busy is closed as soon as the lock is known to
	// be in use by someone else.
	done, busy chan struct{}
	// slow, if set, fires once the caller has waited busyAfter for a release.
	slow <-chan time.Time
	// retry, if set, tells the caller to try again without waiting for done.
	retry <-chan time.Time
	// reportFrom is the time, as a duration since boot, after which the lock's holder is notified
	// that this acquisition is waiting.
	reportFrom time.Duration
	// result delivers the outcome to the caller that started the acquisition. All other callers
	// wait on done.
	result chan acquireResult
}

// acquireResult is the outcome of an acquisition. Both fields are nil if the lease was granted but
// lost immediately.
type acquireResult struct {
	handle *handle
	err    error
}

// await waits for the acquisition or release to complete. If it returns neither a handle nor an
// error, the caller must try again.
func (w *pendingOp) await(ctx context.Context, r fence.PoolRequest) (*handle, error) {
	if r.NoWait && w.result == nil {
		return nil, errConflict(fence.ErrBusy)
	}
	for busy := w.busy; ; {
		select {
		case <-w.done:
			return nil, nil
		case <-w.retry:
			return nil, nil
		case got := <-w.result:
			return got.handle, got.err
		case <-busy:
			if busy = nil; r.OnBusy != nil {
				r.OnBusy()
			}
		case <-w.slow:
			if r.OnBusy != nil {
				r.OnBusy()
			}
		case <-ctx.Done():
			if w.result != nil && busy != nil {
				return nil, errUnavailable("timed out while acquiring the lease for this key; try again", ctx.Err())
			}
			return nil, errConflict(ctx.Err())
		}
	}
}

// startAcquire starts acquiring a lease in a goroutine, which also releases the lease if the caller
// has given up by the time it is granted. m.mu must be held.
func (m *Manager) startAcquire(ctx context.Context, r fence.PoolRequest) *pendingOp {
	others := &pendingOp{done: make(chan struct{}), busy: make(chan struct{})}
	own := &pendingOp{busy: others.busy, result: make(chan acquireResult)}
	if !r.ForWrite {
		// Don't notify the holder right away. Most jobs wait only briefly, and usually for another
		// job, which wouldn't give up its lease early anyway.
		others.reportFrom = m.opts.Clock.Boot() + busyAfter
	}
	m.pending[r.Identity] = others
	yield := m.remainingYieldPause(r.Identity)
	r.OnBusy = sync.OnceFunc(func() { close(others.busy) })
	m.group.Go(func() {
		if yield > 0 {
			retry.Sleep(ctx, yield)
		}
		h, err := m.acquire(ctx, r)
		m.mu.Lock()
		delete(m.pending, r.Identity)
		close(others.done)
		m.mu.Unlock()
		select {
		case own.result <- acquireResult{h, err}:
		case <-ctx.Done():
			if h != nil {
				h.Release(fence.LingerIdle)
			}
		}
	})
	return own
}

// acquire obtains a lease for a job or write. If the message carries a lease that StarIntel
// granted, acquire first tries to adopt that lease (take it over). If there is none, or adopting it
// fails, acquire requests a new lease. The new lease replaces the message's lease once nobody else
// is using that one.
func (m *Manager) acquire(ctx context.Context, r fence.PoolRequest) (*handle, error) {
	a, err := m.adopt(ctx, r)
	from := StarIntel
	if code := leaseclient.CodeOf(err); a == nil && (err == nil || code == leaseclient.CodeLost || code == leaseclient.CodeConflict) {
		req := m.newRequest(r)
		req.Replaces, req.NoPause = r.MessageLease, errors.Is(err, leaseclient.ErrUnadoptable)
		from = Own
		a, err = m.acquirer.Acquire(ctx, req)
	}
	switch code := leaseclient.CodeOf(err); {
	case code == leaseclient.CodeConflict && r.NoWait:
		return nil, errConflict(fence.ErrBusy)
	case code == leaseclient.CodeOutcomeUnknown:
		// Only the acquisition's outcome is unknown. Report the store as unavailable, so that the
		// worker doesn't think its write may have been applied.
		return nil, errUnavailable("", err)
	case err != nil:
		return nil, err
	}
	life := a.Lease.LastInstant().Sub(a.Lease.AcquiredAt)
	if from == Own {
		life = min(life, m.opts.Pool.MaxHold)
	}
	u := &poolUsage{retireAt: a.Sent + a.Lease.AcquiredAt.Sub(a.Now) + life - min(retireTime, life/4), forJob: !r.ForWrite}
	u.addUsers(r.ForWrite, 1)
	u.jobsSafeUntil = m.jobSafeUntil(r)
	u.contention.drainUntil = m.opts.Clock.Boot()
	slow := time.AfterFunc(busyAfter, r.OnBusy)
	l := m.keep(a, KeepOptions{Origin: from}, u)
	slow.Stop()
	if l.usage != u || l.lost() {
		return nil, nil
	}
	h := &handle{m: m, lease: l, write: r.ForWrite}
	if err := cannotWrite(a, l); err != nil && !r.ForWrite {
		h.Release(fence.LingerNone)
		return nil, err
	}
	return h, nil
}

// cannotWrite returns an error if writes under a newly acquired lease would currently be refused,
// and nil otherwise.
func cannotWrite(a *leaseclient.Acquired, l *lease) error {
	switch {
	case a.Unregistered:
		return errUnavailable("the registry is unreachable, so writes under a new lease would be refused; check CouchDB", nil)
	case l.unsettled:
		return errConflict(nil)
	}
	return nil
}

// newRequest builds the acquire request for a sidecar-managed lease.
func (m *Manager) newRequest(r fence.PoolRequest) acquire.Request {
	o := m.opts.Pool
	req := acquire.Request{OnBusy: r.OnBusy, AcquireRequest: leaseclient.AcquireRequest{
		Identity: r.Identity, Owner: m.opts.Owner, Brief: true, Turn: r.Position,
		TTL: min(o.TTL, o.MaxHold), MaxLifetime: min(max(o.MaxHold, r.Lifetime), o.MaxLifetime),
		ExecutionID: cmp.Or(r.Dispatch.Execution, leaseclient.NewID("execution")), JobID: leaseclient.NewID("job"),
		TraceID: cmp.Or(r.Dispatch.Trace, leaseclient.NewID("trace")),
	}}
	if !r.NoWait {
		req.Wait = o.Wait
	}
	return req
}

// adopt takes over the StarIntel lease attached to a message. It returns nil if the message has no
// lease or adoption is disabled.
func (m *Manager) adopt(ctx context.Context, r fence.PoolRequest) (*leaseclient.Acquired, error) {
	if !m.opts.Pool.Adopt || r.MessageLease == (policy.MessageLease{}) {
		return nil, nil
	}
	a, err := m.opts.Store.Adopt(context.WithoutCancel(ctx), leaseclient.AdoptRequest{
		Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token, Deadline: time.Now().Add(m.opts.Deadline),
	})
	m.opts.Audit.Adoption(leaseclient.Lease{Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token}, err)
	if leaseclient.CodeOf(err) == leaseclient.CodeLost {
		m.log.Info("cannot adopt the StarIntel lease attached to a message; acquiring a new lease instead",
			zap.String("target_id", r.Identity.TargetID), zap.String("lease_id", r.MessageLease.LeaseID), zap.Error(err))
	}
	if err != nil {
		return nil, err
	}
	return &leaseclient.Acquired{
		Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent, Predecessor: a.Predecessor,
	}, nil
}

// LatestForeignLease returns the ID of an identity's most recent lease, whether or not it is still
// active. It returns "" if there is no such lease, or if the lease belongs to this sidecar.
func (m *Manager) LatestForeignLease(ctx context.Context, id leaseclient.Identity) (string, error) {
	deadline := time.Now().Add(m.opts.Deadline)
	var last leaseclient.Lease
	switch in, err := m.opts.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: deadline}); {
	case err == nil:
		last = in.Lease
	case leaseclient.CodeOf(err) != leaseclient.CodeNotFound:
		return "", err
	default:
		page, err := m.opts.Store.History(ctx, leaseclient.HistoryRequest{Identity: id, Limit: 1, Deadline: deadline})
		if err != nil || len(page.Entries) == 0 {
			return "", err
		}
		last = page.Entries[0].Lease
	}
	if last.InstanceID == m.opts.Owner.InstanceID {
		return "", nil
	}
	return last.LeaseID, nil
}

// HasHolder reports whether the store has an active lease for the identity. It returns false if the
// lookup fails.
func (m *Manager) HasHolder(ctx context.Context, id leaseclient.Identity) bool {
	in, err := m.opts.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: time.Now().Add(m.opts.Deadline)})
	return err == nil && in.Lease.State == leaseclient.StateActive
}
