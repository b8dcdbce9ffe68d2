package leases

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// resumePause is the delay between attempts to resume a lease while the store is unreachable.
const resumePause = 500 * time.Millisecond

// Resume resumes the leases that the previous sidecar process saved in the state file. The store
// renews a lease only if its owner, instance and fencing token still match; otherwise the lease is
// lost. Leases are resumed concurrently, so that a slow lease doesn't cause the others to expire.
func (m *Manager) Resume(ctx context.Context) {
	forEachParallel(m.filter(func(l *lease) bool { return l.phase == recovering }), func(l *lease) { m.resume(ctx, l) })
}

// Resuming returns the leases from the state file that haven't been announced to workers yet, but
// still may be.
func (m *Manager) Resuming() []leaseclient.Ref {
	m.mu.Lock()
	defer m.mu.Unlock()
	var refs []leaseclient.Ref
	for _, l := range m.current {
		resumable := l.saved.LeaseID != "" && !l.saved.Pooled
		if resumable && l.phase < announced && !l.lost() {
			refs = append(refs, l.ref)
		}
	}
	return refs
}

// resume resumes a single lease, or releases it if it was sidecar-managed. The lease remains in the
// state file until the store has answered, in case this process is killed too.
func (m *Manager) resume(ctx context.Context, record *lease) {
	l := record.saved
	log := m.log.With(zap.String("target_id", l.Identity.TargetID), zap.String("lease_id", l.LeaseID), zap.Uint64("fencing_token", l.Token))
	for {
		left := l.End - m.opts.Clock.Boot()
		if left <= 0 || l.PrincipalID != m.opts.Owner.PrincipalID {
			log.Info("not resuming a lease held by the previous sidecar process: it has expired or belongs to another principal")
			break
		}
		call := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(min(left, m.opts.Deadline))}
		var err error
		if l.Pooled {
			err = m.releasePooled(ctx, l, call)
		} else {
			err = m.renewResumed(ctx, l, call, log)
		}
		switch code := leaseclient.CodeOf(err); {
		case err == nil && l.Pooled:
			log.Info("released a lease that the previous sidecar process had acquired for a job or write")
		case err == nil:
		case code.Info().Retryable:
			if !retry.Sleep(ctx, resumePause) {
				return
			}
			continue
		default:
			log.Info("cannot resume a lease held by the previous sidecar process: the lease store (Valkey) no longer accepts it",
				zap.String("code", string(code)), zap.NamedError("cause", err))
		}
		break
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if record.keeper == nil {
		m.end(record)
	}
}

// releasePooled releases a sidecar-managed lease that the previous process left in the state file.
func (m *Manager) releasePooled(ctx context.Context, l state.Lease, call leaseclient.Call) error {
	r, err := m.opts.Store.Release(ctx, leaseclient.ReleaseRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID,
		InstanceID: m.opts.Owner.InstanceID, Token: l.Token, Brief: &leaseclient.BriefRelease{},
	})
	m.opts.Audit.Release(leaseclient.Lease{Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token}, call, r, err)
	return err
}

// renewResumed renews a lease from the state file. If the store accepts the renewal, the manager
// continues to renew the lease as usual.
func (m *Manager) renewResumed(ctx context.Context, l state.Lease, call leaseclient.Call, log *zap.Logger) error {
	start := m.opts.Clock.Boot()
	r, err := m.opts.Store.Renew(ctx, leaseclient.RenewRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID,
		InstanceID: m.opts.Owner.InstanceID, Token: l.Token, Once: true,
	})
	a := leaseclient.Attempt{
		Lease: leaseclient.Lease{Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token}, RequestID: call.RequestID,
		Took: m.opts.Clock.Boot() - start, Err: err,
	}
	if err == nil {
		a.Lease = r.Lease
	}
	m.opts.Audit.Renewal(a)
	if err != nil {
		return err
	}
	log.Info("resumed a lease held by the previous sidecar process")
	_ = m.TrackWorker(l.LeaseID, l.Heartbeat, l.Bound, nil)
	resumed := &leaseclient.Acquired{Lease: r.Lease, Replayed: true, Current: leaseclient.StateActive, Now: r.Now, Sent: r.Sent}
	m.Keep(resumed, KeepOptions{Starting: true})
	return nil
}
