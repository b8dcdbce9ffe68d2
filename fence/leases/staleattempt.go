package leases

import (
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// ErrStaleAttempt is the cause of the release of a lease whose job is lost.
var ErrStaleAttempt = errors.New("the lease's job is lost")

// MarkStale records that the jobs of a lease are lost, and tells the listener. That does not wait for the release, which a
// running write or an outage of the store can delay. No further job joins the lease, since its worker would cancel that job.
//
// A lease that a worker or the settings have asked for outlives its jobs, so MarkStale ignores it.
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

// notifyStale calls [Listener.JobLost] once, and returns when that call has ended. An adopted lease is left out: the job's
// next run has the same lease id, so a worker that remembers lost ids would cancel every run.
func (m *Manager) notifyStale(l *lease) {
	if !l.ownedByPool() {
		return
	}
	l.usage.notifyStaleOnce.Do(func() {
		last := l.keeper.Lease()
		last.State = leaseclient.StateReleased
		m.listener.JobLost(last)
	})
}

// releasedUnderJob reports whether a lease was released although the worker has not finished the lease's job.
func (m *Manager) releasedUnderJob(l *lease, loss leaseclient.Loss) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.usage == nil || l.finished || loss.Reason != leaseclient.LossReleased {
		return false
	}
	return l.usage.stale || l.usage.jobs > 0
}
