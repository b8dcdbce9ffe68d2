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

// busyAfter is how long the writes of earlier leases may take to finish before their target counts as busy.
const busyAfter = 250 * time.Millisecond

// pendingOp is an acquisition or a release that is under way.
type pendingOp struct {
	// done is closed at the end. busy is closed as soon as another holder is found.
	done, busy chan struct{}
	// slow, when set, fires when a release has taken busyAfter.
	slow <-chan time.Time
	// retry, when set, ends the wait before done does.
	retry <-chan time.Time
	// reportFrom is the boot time from which the conflicts of an acquisition are reported to the holder.
	reportFrom time.Duration
	// result replaces done for the caller that has started the acquisition.
	result chan acquireResult
}

// acquireResult is the outcome of an acquisition. It is empty if the lease was lost at once.
type acquireResult struct {
	handle *handle
	err    error
}

// await waits for the acquisition or the release. If it returns neither a handle nor an error, the caller must try
// again.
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
				return nil, errUnavailable("the lease was not ready in time", ctx.Err())
			}
			return nil, errConflict(ctx.Err())
		}
	}
}

// startAcquire acquires a lease in the background, so that the lease is released when its caller has given up. The lock is held.
func (m *Manager) startAcquire(ctx context.Context, r fence.PoolRequest) *pendingOp {
	others := &pendingOp{done: make(chan struct{}), busy: make(chan struct{})}
	own := &pendingOp{busy: others.busy, result: make(chan acquireResult)}
	if !r.ForWrite {
		// Most jobs wait briefly, and for another job, which keeps its lease anyway.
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

// acquire adopts the lease that came with a message. If that is not possible, it acquires a new lease, which replaces
// the message's lease once nobody has adopted that one.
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
		// Only the outcome of the acquisition is unknown. The worker must not conclude that its write may have been made.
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

// cannotWrite returns why the writes of a new lease would be refused, or nil.
func cannotWrite(a *leaseclient.Acquired, l *lease) error {
	switch {
	case a.Unregistered:
		return errUnavailable("the registry is unreachable", nil)
	case l.unsettled:
		return errConflict(nil)
	}
	return nil
}

// newRequest returns the request for a lease that no worker asks for.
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

// adopt adopts the lease that came with a message. It returns nil if the message has none.
func (m *Manager) adopt(ctx context.Context, r fence.PoolRequest) (*leaseclient.Acquired, error) {
	if !m.opts.Pool.Adopt || r.MessageLease == (policy.MessageLease{}) {
		return nil, nil
	}
	a, err := m.opts.Store.Adopt(context.WithoutCancel(ctx), leaseclient.AdoptRequest{
		Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token, Deadline: time.Now().Add(m.opts.Deadline),
	})
	m.opts.Audit.Adoption(leaseclient.Lease{Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token}, err)
	if leaseclient.CodeOf(err) == leaseclient.CodeLost {
		m.log.Info("the lease that came with a message is not adopted",
			zap.String("target_id", r.Identity.TargetID), zap.String("lease_id", r.MessageLease.LeaseID), zap.Error(err))
	}
	if err != nil {
		return nil, err
	}
	return &leaseclient.Acquired{
		Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent, Predecessor: a.Predecessor,
	}, nil
}

// LatestForeignLease returns the id of the latest lease of an identity, held or not. The id is empty without a lease,
// and when that lease is this sidecar's.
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

// HasHolder reports whether the store shows a holder of an identity's lease.
func (m *Manager) HasHolder(ctx context.Context, id leaseclient.Identity) bool {
	in, err := m.opts.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: time.Now().Add(m.opts.Deadline)})
	return err == nil && in.Lease.State == leaseclient.StateActive
}
