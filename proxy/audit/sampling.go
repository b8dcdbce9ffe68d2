package audit

import "github.com/starintel/fencerider/leaseclient"

// maxRefusedLeases is the maximum size of each of the two maps in [refusals].
const maxRefusedLeases = 2048

// refusal groups refused writes by lease ID and error code.
type refusal struct {
	leaseID string
	code    leaseclient.Code
}

// refusals is a bounded set of the leases that recently had a write refused. When the map newer is
// full, it replaces the map older, whose entries are evicted. The next refusal for an evicted lease
// counts as its first again. The log may therefore contain an extra refusal, but never misses a
// first one.
type refusals struct{ newer, older map[refusal]bool }

// recordFirst adds a refusal to the set, and reports whether it is the first with its lease ID and
// code.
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

// isAlwaysLogged reports whether an event is exempt from sampling in the process log. l.mu must be
// held.
func (l *Log) isAlwaysLogged(e *Event) bool {
	switch {
	case e.EventType.Privileged():
		return true
	case len(l.writers) > 0:
		// The sinks store every event, so it is safe to sample the process log.
		return false
	case e.EventType == TypeCommitRejected:
		return e.LeaseID != "" && l.refused.recordFirst(refusal{e.LeaseID, e.Code})
	}
	// Sample routine events. They aren't lease API requests, and a worker can cause them with every
	// job or write.
	routine := e.PrincipalClass == ClassSystem || e.EventType == TypeFirstStamp || e.EventType == TypeAcknowledge
	// Sample unauthenticated requests too, or anyone who can reach the API's port could flood the
	// log.
	return !routine && e.PrincipalClass != ClassAnonymous
}
