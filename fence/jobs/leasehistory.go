package jobs

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// leaseHistory tracks who has held a key since a given job's lease, to detect whether another
// replica has taken the key over.
type leaseHistory struct {
	// lastLease starts as the ID of the job's own lease. It advances to each later lease of this
	// sidecar, as long as nobody else held the key in between. takenOver is set if someone else may
	// have held the key since the job's lease.
	lastLease string
	takenOver bool
	// othersLease is the latest known lease that another replica held on the key. That replica is
	// assumed to keep running the key's jobs until servedUntil. nextQuery is the earliest time for
	// the next query to the store. Both times are on the boot clock.
	othersLease            string
	servedUntil, nextQuery time.Duration
}

// recordGrant records a lease that was granted to this sidecar, and reports whether lastLease
// changed. If the new lease doesn't directly follow lastLease, the key is marked as taken over.
func (s *leaseHistory) recordGrant(leaseID, predecessor string) bool {
	switch {
	case leaseID == s.lastLease:
	case predecessor == s.lastLease:
		s.lastLease = leaseID
		return true
	default:
		s.takenOver = true
	}
	return false
}

// recordQueryResult records the store's answer to [Pool.LatestForeignLease]. latest is that answer:
// the ID of the key's latest lease, if another sidecar acquired it. before is the value that
// lastLease had when the query started.
func (s *leaseHistory) recordQueryResult(before, latest string, err error, servedUntil time.Duration) {
	if err != nil {
		s.nextQuery = 0
	}
	s.takenOver = s.takenOver || latest != "" && latest != before && latest != s.lastLease
	if s.takenOver && latest != "" && latest != s.othersLease {
		s.othersLease, s.servedUntil = latest, servedUntil
	}
}

// checkTakeovers looks at each stale attempt or leftover that may block j, and asks the store
// whether another sidecar has held the attempt's key since it lost its lease. Acquiring the lease
// would also answer that. But other replicas would see the new lease, and conclude that their own
// stale attempts had been taken over, even if the lease was never used.
func (t *Table) checkTakeovers(ctx context.Context, j *job) error {
	// lastLease can change during the query, so the reply is compared with both its old and its new value.
	type query struct {
		id        leaseclient.Identity
		lastLease string
	}
	queries := map[*leaseHistory]query{}
	ask := func(id leaseclient.Identity, h *leaseHistory) {
		if j.state == waiting && t.now() >= h.nextQuery {
			queries[h], h.nextQuery = query{id, h.lastLease}, t.now()+takeoverQueryInterval
		}
	}
	t.mu.Lock()
	candidates := j.key.stale
	if len(t.byState[stale]) > 0 && t.opts.Policy().UsesJobAtWorker() {
		candidates = t.byState[stale]
	}
	for _, l := range candidates {
		if matters := (l.key == j.key || l.localRetry == retried) && j.leaseUsableBy(l); !matters {
			continue
		}
		if !l.history.takenOver || l.key == j.key && !t.supervised {
			ask(l.key.id, &l.history)
		}
	}
	if l := j.blockingLeftover(); l != nil {
		ask(j.key.id, &l.history)
	}
	t.mu.Unlock()
	for history, q := range queries {
		latest, err := t.pacing.query(ctx, func() (string, error) { return t.opts.Pool.LatestForeignLease(ctx, q.id) })
		t.mu.Lock()
		history.recordQueryResult(q.lastLease, latest, err, t.now()+t.opts.JobTimeout)
		t.mu.Unlock()
		if err != nil {
			return j.recordAcquireError(err)
		}
	}
	return nil
}

// RecordGrant records a lease that was granted to this sidecar. predecessor is the ID of the
// previous lease on the same key. RecordGrant must be called before any write can use the new
// lease.
//
// The table compares lease IDs because consecutive fencing tokens don't show that nobody held the
// key in between: a store that has lost this sidecar's lease issues the same token again.
//
// If the store no longer knows a stale attempt's lease, the table assumes that another replica has
// held the key. A worker therefore can't immediately retry its own stale attempt if Valkey lost the
// lease, or was down when the lease expired.
func (t *Table) RecordGrant(ref leaseclient.Ref, predecessor string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.finished.latest[ref.Identity]; f != nil {
		f.history.recordGrant(ref.LeaseID, predecessor)
	}
	if l := t.leftovers[ref.Identity]; l != nil {
		l.history.recordGrant(ref.LeaseID, predecessor)
	}
	for _, l := range t.jobsOf(ref.Identity) {
		if l.state.leased() && l.history.recordGrant(ref.LeaseID, predecessor) {
			t.file.changed(l)
		}
	}
}
