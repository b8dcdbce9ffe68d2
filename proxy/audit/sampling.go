package audit

import "github.com/starintel/fencerider/leaseclient"

// maxRefusedLeases bounds each of the two generations of [refusals].
const maxRefusedLeases = 2048

// refusal is the kind of a refused write under one lease.
type refusal struct {
	leaseID string
	code    leaseclient.Code
}

// refusals remembers the latest leases under which a write was refused. The next refusal of a forgotten lease counts as its
// first, so no first one is missed.
type refusals struct{ newer, older map[refusal]bool }

// recordFirst notes a refusal, and reports whether it is the first of its kind.
func (r *refusals) recordFirst(of refusal) bool {
	if r.newer[of] {
		return false
	}
	known := r.older[of]
	if r.newer == nil || len(r.newer) >= maxRefusedLeases {
		r.newer, r.older = map[refusal]bool{}, r.newer
	}
	r.newer[of] = true
	return !known
}

// isAlwaysLogged reports whether the process log shows an event however many of its kind there are. The caller holds l.mu.
func (l *Log) isAlwaysLogged(e *Event) bool {
	switch {
	case e.EventType.Privileged():
		return true
	case len(l.writers) > 0:
		// A sink has every event.
		return false
	case e.EventType == TypeCommitRejected:
		return e.LeaseID != "" && l.refused.recordFirst(refusal{e.LeaseID, e.Code})
	}
	// A worker can cause these events with every job or write, and none of them is a request to the lease API.
	routine := e.PrincipalClass == ClassSystem || e.EventType == TypeFirstStamp || e.EventType == TypeAcknowledge
	// Whoever reaches the port of the API could otherwise fill the log.
	return !routine && e.PrincipalClass != ClassAnonymous
}
