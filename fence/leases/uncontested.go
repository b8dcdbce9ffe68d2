package leases

import (
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// contestedFor is how long the sidecar assumes that another client wants a key, after the store has
// refused that client's lease request. Jobs that queue for the key don't count as such clients. The
// time is long enough to span the backoff of a client that retries periodically instead of waiting.
const contestedFor = time.Minute

// demand records whether a key is contested: some client other than a job that queues for the key
// has been trying to acquire it. The store reports this when a job's lease is released. Each lease
// passes contestedUntil on to the key's next lease.
type demand struct {
	// uncontested is the value of [leaseclient.Released].Uncontested from when
	// [Manager.ReleaseFinished] released this lease.
	uncontested bool
	// contestedUntil is the time, as a duration since boot, until which the key counts as contested
	// because of an earlier release, even if uncontested is set.
	contestedUntil time.Duration
}

// recordDemand records whether the key was contested, from the store's reply to the release of a
// finished job's lease.
func (m *Manager) recordDemand(l *lease, r *leaseclient.Released) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.demand.uncontested = r.Uncontested; !r.Uncontested {
		l.demand.contestedUntil = m.opts.Clock.Boot() + contestedFor
	}
}

// Uncontested reports whether this sidecar has just released a key and, according to the store,
// only queued jobs have tried to acquire the key recently. It returns false if that is unknown.
func (m *Manager) Uncontested(id leaseclient.Identity) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.latest[id]
	return l != nil && l.demand.uncontested && m.opts.Clock.Boot() >= l.demand.contestedUntil
}
