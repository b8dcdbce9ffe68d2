package leases

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

var _ fence.LeaseTable = (*Manager)(nil)

// View is a lease that is held.
type View struct {
	*leaseclient.Keeper
	// Announced is set when workers know of the lease, and Pooled when no worker has asked for it.
	Announced, Pooled bool
	// Heartbeat is how long the worker may be silent. Bound is set when the lease ends with a connection of the worker.
	Heartbeat time.Duration
	Bound     bool
	// RenewalFailing is set while the latest renewal has failed.
	RenewalFailing bool
	// Stale is set when the lease's job is lost, and the lease only waits for its release.
	Stale bool
}

// view returns the view of a held lease. The lock is held.
func (m *Manager) view(l *lease) View {
	v := View{Keeper: l.keeper, Announced: l.phase == announced, Pooled: l.usage != nil, RenewalFailing: l.renewalFailing.Load()}
	v.Heartbeat, v.Bound = m.liveness.settingsOf(l.ref.LeaseID)
	v.Stale = l.usage != nil && l.usage.stale
	return v
}

// All returns the leases that are held, in order of arrival.
func (m *Manager) All() []View {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []View
	for _, l := range m.current {
		if l.held() {
			out = append(out, m.view(l))
		}
	}
	return out
}

// Count returns how many leases are held.
func (m *Manager) Count() int { return len(m.filter((*lease).held)) }

// Unreleased returns how many leases are held, or are being released by the manager. The store can accept a write
// under a lease until its release has ended.
func (m *Manager) Unreleased() int {
	return len(m.filter(func(l *lease) bool { return l.held() || l.phase == releasing }))
}

// ViewOf returns the lease of an identity, if it is held.
func (m *Manager) ViewOf(id leaseclient.Identity) (View, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.latest[id]; l != nil && l.held() {
		return m.view(l), true
	}
	return View{}, false
}

// Keeper returns the keeper of a lease that writes may present, lost or not; nil without one.
func (m *Manager) Keeper(leaseID string) *leaseclient.Keeper {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.byID[leaseID]; l != nil && l.admitSeq > 0 {
		return l.keeper
	}
	return nil
}

// AwaitingHandOver reports whether a lease waits for a new worker.
func (m *Manager) AwaitingHandOver() bool {
	return len(m.filter(func(l *lease) bool { return l.phase == awaitingHandOver && !l.lost() })) > 0
}

// Recovering reports whether a lease still waits for recovery.
func (m *Manager) Recovering(leaseID string) bool {
	return m.MayResume(func(_ leaseclient.Identity, id string) bool { return id == leaseID })
}

// MayResume implements [fence.LeaseTable].
func (m *Manager) MayResume(fits func(id leaseclient.Identity, leaseID string) bool) bool {
	return len(m.filter(func(l *lease) bool { return l.phase == recovering && fits(l.ref.Identity, l.ref.LeaseID) })) > 0
}

// WasExposed reports whether a worker may have begun to work under a lease.
func (m *Manager) WasExposed(leaseID string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	return l != nil && l.exposed
}

// expose returns the reference of a lease that writes may present, and records that a worker has it. l may be nil. The
// lock is held.
func (l *lease) expose() (leaseclient.Ref, bool) {
	if l == nil || l.admitSeq == 0 {
		return leaseclient.Ref{}, false
	}
	l.exposed = l.exposed || !l.lost()
	return l.ref, true
}

// Held implements [fence.LeaseTable].
func (m *Manager) Held(id leaseclient.Identity) (leaseclient.Ref, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.latest[id].expose()
}

// ByID implements [fence.LeaseTable]. It hides the lease of a lost job while the store would still accept it, as it does until
// the last write under that lease has ended.
func (m *Manager) ByID(leaseID string) (leaseclient.Ref, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	if l != nil && l.ownedByPool() && l.usage.stale && !l.lost() {
		return leaseclient.Ref{}, false
	}
	return l.expose()
}

// Current returns lease_lost, as a Begin would, if the keeper knows that the lease is lost.
func (m *Manager) Current(ref leaseclient.Ref) error {
	if k := m.Keeper(ref.LeaseID); k == nil || k.Loss().Reason != "" {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "observe", Detail: "the lease is not held any more"}
	}
	return nil
}

// Single implements [fence.LeaseTable]. It counts the leases that are held. Without any, it returns the latest lost lease, so that
// the store refuses the write with the reason.
func (m *Manager) Single(may func(leaseclient.Identity) bool) (leaseclient.Ref, int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	counts := func(l *lease) bool { return m.latest[l.ref.Identity] == l && (may == nil || may(l.ref.Identity)) }
	var one *lease
	n := 0
	for _, l := range m.current {
		if l.held() && counts(l) {
			one, n = l, n+1
		}
	}
	if n > 1 {
		return leaseclient.Ref{}, n
	}
	if n == 0 {
		for _, l := range slices.Concat(m.past, m.current) {
			if counts(l) && (one == nil || l.admitSeq > one.admitSeq) {
				one, n = l, 1
			}
		}
	}
	ref, _ := one.expose()
	return ref, n
}
