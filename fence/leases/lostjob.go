package leases

import (
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// ErrJobLost is the cause of the release of a lease whose job is lost.
var ErrJobLost = errors.New("the lease's job is lost")

// LoseJob records that the jobs of a lease are lost, and tells the listener. That does not wait for the release, which a
// running write or an outage of the store can delay. No further job joins the lease, since its worker would cancel that job.
//
// A lease that a worker or the settings have asked for outlives its jobs, so LoseJob ignores it.
func (m *Manager) LoseJob(leaseID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	if l == nil || l.use == nil || l.use.jobLost {
		return
	}
	l.use.jobLost, l.use.retire = true, 0
	if l.held() && m.ctx.Err() == nil {
		m.group.Go(func() { m.tellJobLost(l) })
	}
}

// tellJobLost calls [Listener.JobLost] once, and returns when that call has ended. An adopted lease is left out: the job's
// next run has the same lease id, so a worker that remembers lost ids would cancel every run.
func (m *Manager) tellJobLost(l *lease) {
	if !l.ownedByPool() {
		return
	}
	l.use.jobLostTold.Do(func() {
		last := l.keeper.Lease()
		last.State = leaseclient.StateReleased
		m.listener.JobLost(last)
	})
}

// releasedUnderJob reports whether a lease was released although the worker has not finished the lease's job.
func (m *Manager) releasedUnderJob(l *lease, loss leaseclient.Loss) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.use == nil || l.finished || loss.Reason != leaseclient.LossReleased {
		return false
	}
	return l.use.jobLost || l.use.jobs > 0
}
