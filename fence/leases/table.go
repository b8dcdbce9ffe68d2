package leases

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

var _ fence.LeaseTable = (*Manager)(nil)

// View is a snapshot of a lease that the sidecar holds.
type View struct {
	*leaseclient.Keeper
	// Announced is set if workers have been told about the lease. Pooled is set if the sidecar
	// acquired it automatically for a job or write.
	Announced, Pooled bool
	// Heartbeat is the maximum time between the worker's heartbeats. Bound is set if the lease is
	// released when the worker's last connection closes.
	Heartbeat time.Duration
	Bound     bool
	// RenewalFailing is set if the most recent renewal failed.
	RenewalFailing bool
	// Stale is set if the lease is about to be released even though its job may still be running;
	// see [Manager.MarkStale].
	Stale bool
}

// view returns a snapshot of a held lease. m.mu must be held.
func (m *Manager) view(l *lease) View {
	v := View{Keeper: l.keeper, Announced: l.phase == announced, Pooled: l.usage != nil, RenewalFailing: l.renewalFailing.Load()}
	v.Heartbeat, v.Bound = m.liveness.settingsOf(l.ref.LeaseID)
	v.Stale = l.usage != nil && l.usage.stale
	return v
}

// All returns the leases that the sidecar holds, oldest first.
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

// Count returns the number of leases that the sidecar holds.
func (m *Manager) Count() int { return len(m.filter((*lease).held)) }

// Unreleased returns the number of leases that are held or are still being released. The store can
// accept writes under a lease until its release completes.
func (m *Manager) Unreleased() int {
	return len(m.filter(func(l *lease) bool { return l.held() || l.phase == releasing }))
}

// ViewOf returns the lease that the sidecar holds for an identity, or false if it holds none.
func (m *Manager) ViewOf(id leaseclient.Identity) (View, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.latest[id]; l != nil && l.held() {
		return m.view(l), true
	}
	return View{}, false
}

// Keeper returns the [leaseclient.Keeper] that renews a lease, even if the lease has since been
// lost. It returns nil if the lease is unknown or isn't available to writes yet.
func (m *Manager) Keeper(leaseID string) *leaseclient.Keeper {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.byID[leaseID]; l != nil && l.admitSeq > 0 {
		return l.keeper
	}
	return nil
}

// AwaitingHandOver reports whether any lease is reserved for a new worker that hasn't started yet.
func (m *Manager) AwaitingHandOver() bool {
	return len(m.filter(func(l *lease) bool { return l.phase == awaitingHandOver && !l.lost() })) > 0
}

// Recovering reports whether a lease was loaded from the state file and hasn't been confirmed by
// the store yet.
func (m *Manager) Recovering(leaseID string) bool {
	return m.MayResume(func(_ leaseclient.Identity, id string) bool { return id == leaseID })
}

// MayResume implements [fence.LeaseTable].
func (m *Manager) MayResume(fits func(id leaseclient.Identity, leaseID string) bool) bool {
	return len(m.filter(func(l *lease) bool { return l.phase == recovering && fits(l.ref.Identity, l.ref.LeaseID) })) > 0
}

// WasExposed reports whether a worker may have started working under the given lease.
func (m *Manager) WasExposed(leaseID string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	return l != nil && l.exposed
}

// expose returns the lease's reference for use in a write, and records that a worker has used the
// lease. It returns false if l is nil or isn't available to writes yet. The manager's mutex must be
// held.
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

// ByID implements [fence.LeaseTable]. It hides the lease of a stale attempt until the lease's
// release begins, because until then the store would still accept the attempt's writes. That gap
// exists because the release waits for the last write in flight.
func (m *Manager) ByID(leaseID string) (leaseclient.Ref, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[leaseID]
	if l != nil && l.ownedByPool() && l.usage.stale && !l.lost() {
		return leaseclient.Ref{}, false
	}
	return l.expose()
}

// Current returns a lease_lost error, as [fence.Gate.Begin] would, if this sidecar doesn't have the
// lease or knows that it is lost. It doesn't contact the store.
func (m *Manager) Current(ref leaseclient.Ref) error {
	if k := m.Keeper(ref.LeaseID); k == nil || k.Loss().Reason != "" {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "observe", Detail: "this sidecar no longer holds the lease"}
	}
	return nil
}

// Single implements [fence.LeaseTable]. It returns the number of matching held leases, and the
// lease itself if there is exactly one. If none is held, it returns the most recently lost lease,
// so that the store refuses the write and gives the reason.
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
