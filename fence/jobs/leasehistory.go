package jobs

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// leaseHistory follows who has held a target since the lease of a job.
type leaseHistory struct {
	// lastLease is the latest of the consecutive leases that this sidecar has held since the job's lease. overtaken is set
	// if somebody else may have had the target since.
	lastLease string
	takenOver bool
	// othersLease is the latest known lease of another replica. That replica is assumed to run the target until the boot time
	// servedUntil. nextQuery is the earliest boot time of the next query to the store.
	othersLease            string
	servedUntil, nextQuery time.Duration
}

// recordGrant records a lease of this sidecar, and reports whether lastLease has changed.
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

// recordQueryResult records the result of a query for the latest lease of others. before is lastLease at its start.
func (s *leaseHistory) recordQueryResult(before, latest string, err error, servedUntil time.Duration) {
	if err != nil {
		s.nextQuery = 0
	}
	s.takenOver = s.takenOver || latest != "" && latest != before && latest != s.lastLease
	if s.takenOver && latest != "" && latest != s.othersLease {
		s.othersLease, s.servedUntil = latest, servedUntil
	}
}

// checkTakeovers asks the store whether another sidecar has held the target of a lost job that may block j. Acquiring the
// lease would show that, too. But a lease that is acquired in vain would mark the lost jobs of other replicas as overtaken.
func (t *Table) checkTakeovers(ctx context.Context, j *job) error {
	// lastLease can change during the query, so the reply is compared with both its old and its new value.
	lastLeases := map[*job]string{}
	t.mu.Lock()
	candidates := j.key.stale
	if len(t.byState[stale]) > 0 && t.opts.Policy().UsesJobAtWorker() {
		candidates = t.byState[stale]
	}
	for _, l := range candidates {
		if matters := (l.key == j.key || l.localRetry == retried) && j.leaseUsableBy(l); !matters {
			continue
		}
		due := (!l.history.takenOver || l.key == j.key && !t.supervised) && t.now() >= l.history.nextQuery
		if j.state == waiting && due {
			lastLeases[l], l.history.nextQuery = l.history.lastLease, t.now()+takeoverQueryInterval
		}
	}
	t.mu.Unlock()
	for l, end := range lastLeases {
		latest, err := t.pacing.query(ctx, func() (string, error) { return t.opts.Pool.LatestForeignLease(ctx, l.key.id) })
		t.mu.Lock()
		l.history.recordQueryResult(end, latest, err, t.now()+t.opts.JobTimeout)
		t.mu.Unlock()
		if err != nil {
			return j.recordAcquireError(err)
		}
	}
	return nil
}

// RecordGrant records a new lease of this sidecar, with the id of the target's previous lease. It must be called before any
// write can use the lease. Consecutive fencing tokens would not prove that nobody held the target in between: a store that
// has lost this sidecar's lease grants its token again.
//
// If the store has forgotten a lost job's lease, the table assumes that another replica has had the target. So a worker cannot
// run its own lost job again at once if Valkey has lost the lease, or was down when the lease expired.
func (t *Table) RecordGrant(ref leaseclient.Ref, predecessor string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.finished.latest[ref.Identity]; f != nil {
		f.history.recordGrant(ref.LeaseID, predecessor)
	}
	for _, l := range t.jobsOf(ref.Identity) {
		if l.state.leased() && l.history.recordGrant(ref.LeaseID, predecessor) {
			t.file.changed(l)
		}
	}
}
