package leases

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// acquire acquires the lease and adds it to the pool.
func (p *Pool) acquire(ctx context.Context, r fence.PoolRequest, key string) error {
	m := p.m
	p.mu.Lock()
	asked, repeated := p.unknown[key]
	before, doubt := p.rejected[key]
	p.mu.Unlock()
	if doubt {
		taken, err := m.TookAway(ctx, before.lease)
		if err != nil {
			return err
		}
		p.mu.Lock()
		if delete(p.rejected, key); taken {
			p.taken[key] = before.until
		}
		p.mu.Unlock()
		if taken {
			return nil // the next call of try returns the reason
		}
	}
	if !repeated {
		if adopted, err := p.adopt(ctx, r, key); adopted || err != nil {
			return err
		}
	}
	req := asked.request
	if !repeated {
		req = p.newRequest(r.Identity)
	}
	req.Deadline = time.Now().Add(min(p.opts.Wait+m.opts.Deadline, m.opts.DeadlineCeiling))
	wait := time.Duration(0)
	if !r.NoWait {
		wait = p.waitTime(ctx)
	}
	a, err := p.waiter.Acquire(ctx, req, 0)
	if wait > 0 && leaseclient.CodeOf(err) == leaseclient.CodeConflict {
		if r.OnBusy != nil {
			r.OnBusy()
		}
		a, err = p.waiter.Acquire(ctx, req, wait)
	}
	code := leaseclient.CodeOf(err)
	p.mu.Lock()
	// The store may have granted the lease. The same request, repeated, finds out.
	if code == leaseclient.CodeOutcomeUnknown {
		p.unknown[key] = question{req, m.opts.Clock.Boot() + questionTime}
	} else {
		delete(p.unknown, key)
	}
	p.mu.Unlock()
	switch {
	case err != nil:
		m.RecordAcquired(req, nil, code)
		return err
	case a.Current != leaseclient.StateActive:
		return nil // the lease was granted long ago and has ended
	}
	m.RecordAcquired(req, a, leaseclient.CodeAcquired)
	p.enter(key, a, Own)
	return nil
}

// newRequest returns the request for a lease that no worker asks for.
func (p *Pool) newRequest(id leaseclient.Identity) leaseclient.AcquireRequest {
	return leaseclient.AcquireRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request")}, Identity: id, Owner: p.m.opts.Owner, TTL: min(p.opts.TTL, p.opts.Hold), MaxLifetime: p.opts.Hold,
		ExecutionID: leaseclient.NewID("execution"), JobID: leaseclient.NewID("job"), TraceID: leaseclient.NewID("trace"),
	}
}

// waitTime returns how long an acquisition may wait for another holder.
func (p *Pool) waitTime(ctx context.Context) time.Duration {
	wait := p.opts.Wait
	if end, ok := ctx.Deadline(); ok {
		// The wait ends before the context does, so that its error names the reason.
		wait = min(wait, time.Until(end)*9/10)
	}
	if p.m.opts.MaxWait > 0 {
		wait = min(wait, p.m.opts.MaxWait)
	}
	return max(wait, time.Millisecond)
}

// enter adds a lease to the pool. The next caller finds out whether the lease was lost meanwhile, and why.
func (p *Pool) enter(key string, a *leaseclient.Acquired, from Origin) {
	m := p.m
	k := m.Keep(a, from)
	if k == nil {
		return
	}
	end := a.Sent + a.Lease.LastInstant().Sub(a.Now)
	margin := min(retireTime, a.Lease.LastInstant().Sub(a.Lease.AcquiredAt)/4)
	p.mu.Lock()
	p.leases[key] = &pooled{keeper: k, fresh: true, until: m.opts.Clock.Boot() + p.opts.Idle, retire: end - margin, gone: make(chan struct{})}
	p.mu.Unlock()
	m.Changed()
}

// adopt takes the lease that came with a message. It reports false when no lease came, or when that is not the current lease of
// its target.
func (p *Pool) adopt(ctx context.Context, r fence.PoolRequest, key string) (bool, error) {
	m := p.m
	if !p.opts.Adopt || r.Came == (policy.Came{}) {
		return false, nil
	}
	a, err := m.opts.Store.Adopt(ctx, leaseclient.AdoptRequest{
		Identity: r.Identity, LeaseID: r.Came.LeaseID, Token: r.Came.Token, Deadline: time.Now().Add(m.opts.Deadline),
	})
	e := m.event(audit.TypeAdopt, leaseclient.Lease{Identity: r.Identity, LeaseID: r.Came.LeaseID, Token: r.Came.Token}, leaseclient.CodeAdopted)
	if err != nil {
		e.Code = leaseclient.CodeOf(err)
	}
	m.opts.Audit.Record(e)
	if e.Code == leaseclient.CodeLost {
		m.log.Info("the lease that came with a message is not the current one of its target", zap.String("lease_id", r.Came.LeaseID), zap.Error(err))
		return false, nil
	}
	if err != nil {
		return false, err
	}
	p.enter(key, &leaseclient.Acquired{Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent}, StarIntel)
	return true, nil
}

// replaced removes a lease of StarIntel that nobody uses when a message comes with the next lease of the same target, since StarIntel
// ends a lease before it grants the next one. The lock is held.
func (p *Pool) replaced(key string, e *pooled, by policy.Came) bool {
	if by == (policy.Came{}) || e.uses > 0 || !e.keeper.Adopted() || e.keeper.Lease().LeaseID == by.LeaseID {
		return false
	}
	e.keeper.Stop(leaseclient.LossReleased)
	p.drop(key, e)
	return true
}
