package leases

import (
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// contestedFor is how long a key counts as contested after the store has refused a caller that is
// not a queued job. It covers the pauses of a caller that retries without waiting.
const contestedFor = time.Minute

// demand is what the releases of a key's jobs have shown about other callers. Each lease passes
// contestedUntil on to the next lease of its key.
type demand struct {
	// uncontested is [leaseclient.Released].Uncontested of this lease's release by [Manager.ReleaseFinished].
	uncontested bool
	// contestedUntil is the boot time until which an earlier release counts against that.
	contestedUntil time.Duration
}

// recordDemand records the reply to the release of a finished job.
func (m *Manager) recordDemand(l *lease, r *leaseclient.Released) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.demand.uncontested = r.Uncontested; !r.Uncontested {
		l.demand.contestedUntil = m.opts.Clock.Boot() + contestedFor
	}
}

// Uncontested reports whether this sidecar has just released a key, and the store has shown that only
// queued jobs have asked for it lately. It is false whenever that is unknown.
func (m *Manager) Uncontested(id leaseclient.Identity) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.latest[id]
	return l != nil && l.demand.uncontested && m.opts.Clock.Boot() >= l.demand.contestedUntil
}
