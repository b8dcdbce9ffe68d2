package leases

import (
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// ErrStaleAttempt is the cause that is reported when a lease is released while its job may still be
// running in the worker.
var ErrStaleAttempt = errors.New("the lease was released while its job may still be running")

// MarkStale records that the attempts under a lease are stale, meaning that they have lost the
// right to write but may still be running. It notifies the listener without waiting for the
// release, which a write in flight or a store outage can delay. No new job may share the lease
// afterward, because the worker would stop that job too.
//
// MarkStale ignores a lease that was requested by a worker or configured in the settings, because
// such a lease outlives its jobs.
func (m *Manager) MarkStale(leaseID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	if l == nil || l.usage == nil || l.usage.stale {
		return
	}
	l.usage.stale, l.usage.retireAt = true, 0
	if l.held() && m.ctx.Err() == nil {
		m.group.Go(func() { m.notifyStale(l) })
	}
}

// notifyStale calls [Listener.AttemptStale] at most once per lease, and waits for that call to return.
// It skips adopted leases: the job's retry has the same lease ID, so a worker that remembers lost
// lease IDs would stop every retry.
func (m *Manager) notifyStale(l *lease) {
	if !l.ownedByPool() {
		return
	}
	l.usage.notifyStaleOnce.Do(func() {
		last := l.keeper.Lease()
		last.State = leaseclient.StateReleased
		m.listener.AttemptStale(last)
	})
}

// releasedUnderJob reports whether a lease was released before the worker finished the job that was
// using it.
func (m *Manager) releasedUnderJob(l *lease, loss leaseclient.Loss) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.usage == nil || l.finished || loss.Reason != leaseclient.LossReleased {
		return false
	}
	return l.usage.stale || l.usage.jobs > 0
}
