package leases

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Origin identifies who acquired a lease, and who is responsible for renewing it.
type Origin uint8

const (
	// Own means that this sidecar acquired the lease and renews it.
	Own Origin = iota
	// Adopted means that another process acquired the lease and renews it.
	Adopted
	// StarIntel means that StarIntel granted the lease, and this sidecar renews it.
	StarIntel
)

// KeepOptions configure [Manager.Keep].
type KeepOptions struct {
	Origin Origin
	// Starting is set if the worker may still be starting up, in which case it is given more time
	// for its first heartbeat.
	Starting bool
	// HandOver, if set, reserves the lease for a new worker: nobody can use the lease until
	// HandOver calls admit. HandOver returns false if no new worker started.
	HandOver func(lost <-chan struct{}, admit func()) bool
}

// Keep starts renewing and monitoring an acquired lease. It announces the lease to workers once the
// accepted writes of earlier leases have been applied, so that a worker's reads see all of those
// writes. If the lease is already being renewed because the acquire request was retried, Keep only
// waits for the announcement.
func (m *Manager) Keep(a *leaseclient.Acquired, t KeepOptions) *leaseclient.Keeper {
	l := m.keep(a, t, nil)
	m.liveness.start(a.Lease.LeaseID, t.Starting)
	return l.keeper
}

// keep implements [Manager.Keep]. u is nil unless the lease is sidecar-managed.
func (m *Manager) keep(a *leaseclient.Acquired, t KeepOptions, u *poolUsage) *lease {
	l, isNew := m.startKeeper(a, t.Origin, u)
	if !isNew {
		<-l.keepDone
		return l
	}
	defer close(l.keepDone)
	m.log.Info("lease acquired",
		zap.String("target_id", l.ref.Identity.TargetID), zap.String("lease_id", l.ref.LeaseID), zap.Uint64("fencing_token", l.ref.Token),
		zap.Int64("ttl_ms", a.Lease.TTLMillis))
	if t.HandOver == nil {
		m.admit(l)
	} else {
		m.advance(l, awaitingHandOver)
	}
	if !a.Settled {
		l.unsettled = !m.settleBefore(l.keeper)
	}
	if t.HandOver != nil && !t.HandOver(l.keeper.Lost(), func() { m.admit(l) }) {
		return l
	}
	l.listenerNotified = true
	m.advance(l, announced)
	m.listener.Acquired(l.keeper.Lease())
	return l
}

// advance moves a lease to the given phase, unless it is already in a later phase.
func (m *Manager) advance(l *lease, to phase) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l.phase = max(l.phase, to)
	l.expose()
	m.leaseChanged(l)
}

// settleBefore waits up to [Options].SettleTimeout for the accepted writes of the lock's earlier
// leases to be applied, and reports whether they were. This implements the rule SETTLE_BEFORE in
// e2e/model.
func (m *Manager) settleBefore(k *leaseclient.Keeper) bool {
	ctx, cancel := context.WithTimeout(m.ctx, m.opts.SettleTimeout)
	defer cancel()
	m.group.Go(func() {
		select {
		case <-k.Lost():
			cancel()
		case <-ctx.Done():
		}
	})
	l := k.Lease()
	err := m.opts.Settler.SettleBefore(ctx, l.Ref())
	if err != nil && k.Loss().Reason == "" {
		m.log.Warn("writes accepted under this key's earlier leases are still pending; until they are applied, reads may be stale "+
			"and new writes will wait",
			zap.String("target_id", l.Identity.TargetID), zap.String("lease_id", l.LeaseID), zap.Error(err))
	}
	return err == nil
}

// startKeeper starts the [leaseclient.Keeper] that renews a lease, and returns the lease's record.
// If the lease already has a keeper, isNew is false and nothing is started.
func (m *Manager) startKeeper(a *leaseclient.Acquired, from Origin, u *poolUsage) (l *lease, isNew bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l = m.byID[a.Lease.LeaseID]
	switch {
	case l != nil && l.phase == ended && (l.keeper == nil || u != nil):
		// The store says that the lease is active, so replace the ended record. A StarIntel lease
		// that ended here can be adopted again when another message carries it.
		m.forget(l)
		fallthrough
	case l == nil:
		l = m.newLease(a.Lease.Ref())
		l.phase = awaitingHandOver
	case l.keeper != nil:
		return l, false
	}
	// Add to the wait group before starting the keeper, which may call OnLost immediately.
	m.group.Add(1)
	l.ref, l.predecessor, l.usage = a.Lease.Ref(), a.Predecessor, u
	if u != nil && u.forJob && from == Own {
		u.outcomes = m.opts.Settler.BatchOutcomes(l.ref.LockKey)
	}
	l.keeper = leaseclient.StartKeeper(m.ctx, leaseclient.KeeperOptions{
		OnLost: func(*leaseclient.Keeper) {
			defer m.group.Done()
			m.reportLoss(l)
		},
		Store: m.opts.Store, Clock: m.opts.Clock, Acquired: a, Adopted: from != Own, Renewable: from == StarIntel, Notices: &m.notices,
		OnRenewed: func(leaseclient.Lease) {
			l.renewalFailing.Store(false)
			m.listener.Renewed(true)
		},
		OnFailed: func(lease leaseclient.Lease, err error) {
			l.renewalFailing.Store(true)
			m.listener.Renewed(false)
			m.log.Warn("lease renewal failed",
				zap.String("target_id", lease.Identity.TargetID), zap.String("lease_id", lease.LeaseID), zap.Error(err))
		},
		OnAttempt: m.opts.Audit.Renewal,
	})
	return l, true
}

// admit makes a lease available to writes, replacing the previous lease with the same identity.
func (m *Manager) admit(l *lease) {
	m.listener.Admitted(l.keeper.Lease(), l.predecessor)
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.latest[l.ref.Identity]; old != nil {
		l.demand.contestedUntil = old.demand.contestedUntil
		if old.phase == ended && (old.usage == nil || old.usage.writes == 0) {
			m.forget(old)
		}
	}
	m.admitted++
	l.phase, l.admitSeq, m.latest[l.ref.Identity] = max(l.phase, settling), m.admitted, l
}

// reportLoss handles a lease that is no longer being renewed. It notifies the listener, logs the
// reason, and marks the lease as ended unless a release is still in progress.
func (m *Manager) reportLoss(l *lease) {
	<-l.keepDone // workers must be notified of the acquisition before the loss
	defer l.keeper.Wait()
	m.liveness.forget(l.ref.LeaseID)
	loss := m.lossOf(l)
	if l.listenerNotified {
		if m.releasedUnderJob(l, loss) {
			m.notifyStale(l)
			loss.Err = ErrStaleAttempt
		}
		last := l.keeper.Lease()
		last.State = stateAfter(loss.Reason)
		m.listener.Lost(last, loss)
		if errors.Is(loss.Err, ErrJobFinished) {
			loss.Err = nil // a finished job isn't a failure, so don't log it as a cause
		}
		m.log.Info("lease ended",
			zap.String("target_id", last.Identity.TargetID), zap.String("lease_id", last.LeaseID), zap.Uint64("fencing_token", last.Token),
			zap.String("reason", string(loss.Reason)), zap.NamedError("cause", loss.Err))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.phase != releasing {
		m.end(l)
	}
}

// stateAfter returns the lease state to report to the worker for a given loss reason. A lease that
// wasn't revoked or released is reported as expired, because it either has expired or will expire
// before anyone can use it.
func stateAfter(why leaseclient.LossReason) leaseclient.State {
	switch why {
	case leaseclient.LossRevoked:
		return leaseclient.StateRevoked
	case leaseclient.LossReleased, leaseclient.LossForceReleased,
		leaseclient.LossWorkerGone, leaseclient.LossWorkerSilent, leaseclient.LossShuttingDown:
		return leaseclient.StateReleased
	default:
		return leaseclient.StateExpired
	}
}

// lifetimeCheckInterval is how often the manager checks for leases that are approaching their
// maximum lifetime.
const lifetimeCheckInterval = 500 * time.Millisecond

// jobSafeUntil returns the earliest time, as a duration since boot, at which the job in r could
// need a warning that it is about to time out.
func (m *Manager) jobSafeUntil(r fence.PoolRequest) time.Duration {
	return m.opts.Clock.Boot() + r.ShortestTimeout - min(m.opts.ExpiryWarning, r.ShortestTimeout/2)
}

// checkLifetimes warns workers about leases that are about to reach their maximum lifetime or their
// job's timeout.
func (m *Manager) checkLifetimes() {
	if m.opts.ExpiryWarning <= 0 {
		return
	}
	boot := m.opts.Clock.Boot()
	isDue := func(l *lease) bool {
		mayBeNear := boot >= l.safeUntil || l.usage != nil && boot >= l.usage.jobsSafeUntil
		return mayBeNear && l.phase == announced && !l.warned && l.held()
	}
	for _, l := range m.filter(isDue) {
		now := l.keeper.Lease()
		left, life := l.keeper.Remaining()+now.LastInstant().Sub(now.ExpiresAt), now.LastInstant().Sub(now.AcquiredAt)
		l.safeUntil = boot + left - m.opts.ExpiryWarning
		if jobLeft, whole := m.listener.JobLeft(l.ref); l.ownedByPool() && whole > 0 {
			left, life = min(left, jobLeft), whole
		}
		if left <= min(m.opts.ExpiryWarning, life/2) {
			l.warned = true
			m.listener.Expiring(now, left)
			m.log.Info("lease is about to reach its maximum lifetime or its job's timeout",
				zap.String("target_id", now.Identity.TargetID), zap.String("lease_id", now.LeaseID), zap.Duration("left", left))
		}
	}
}
