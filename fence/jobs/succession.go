package jobs

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// succession follows who has held a target since the lease of a job.
type succession struct {
	// lastLease is the latest of the consecutive leases that this sidecar has held since the job's lease. overtaken is set
	// if somebody else may have had the target since.
	lastLease string
	overtaken bool
	// othersLease is the latest known lease of another replica. That replica is assumed to run the target until the boot time
	// servedUntil. nextAsk is the earliest boot time of the next query to the store.
	othersLease          string
	servedUntil, nextAsk time.Duration
}

// granted records a lease of this sidecar, and reports whether lastLease has changed.
func (s *succession) granted(leaseID, predecessor string) bool {
	switch {
	case leaseID == s.lastLease:
	case predecessor == s.lastLease:
		s.lastLease = leaseID
		return true
	default:
		s.overtaken = true
	}
	return false
}

// answered records the result of a query for the latest lease of others. before is lastLease at its start.
func (s *succession) answered(before, latest string, err error, servedUntil time.Duration) {
	if err != nil {
		s.nextAsk = 0
	}
	s.overtaken = s.overtaken || latest != "" && latest != before && latest != s.lastLease
	if s.overtaken && latest != "" && latest != s.othersLease {
		s.othersLease, s.servedUntil = latest, servedUntil
	}
}

// findOvertaken asks the store whether another sidecar has held the target of a lost job that may block j. Acquiring the
// lease would show that, too. But a lease that is acquired in vain would mark the lost jobs of other replicas as overtaken.
func (t *Table) findOvertaken(ctx context.Context, j *job) error {
	// lastLease can change during the query, so the reply is compared with both its old and its new value.
	rowEnds := map[*job]string{}
	t.mu.Lock()
	candidates := j.target.lost
	if len(t.in[lost]) > 0 && t.opts.Policy().UsesInHand() {
		candidates = t.in[lost]
	}
	for _, l := range candidates {
		if matters := (l.target == j.target || l.repeat == repeated) && j.reachedBy(l); !matters {
			continue
		}
		due := (!l.after.overtaken || l.target == j.target && !t.supervised) && t.now() >= l.after.nextAsk
		if j.state == waiting && due {
			rowEnds[l], l.after.nextAsk = l.after.lastLease, t.now()+askEvery
		}
	}
	t.mu.Unlock()
	for l, end := range rowEnds {
		latest, err := t.pacing.query(ctx, func() (string, error) { return t.opts.Pool.LatestOfOthers(ctx, l.target.id) })
		t.mu.Lock()
		l.after.answered(end, latest, err, t.now()+t.opts.Hold)
		t.mu.Unlock()
		if err != nil {
			return j.failed(err)
		}
	}
	return nil
}

// Granted records a new lease of this sidecar, with the id of the target's previous lease. It must be called before any
// write can use the lease. Consecutive fencing tokens would not prove that nobody held the target in between: a store that
// has lost this sidecar's lease grants its token again.
//
// If the store has forgotten a lost job's lease, the table assumes that another replica has had the target. So a worker cannot
// run its own lost job again at once if Valkey has lost the lease, or was down when the lease expired.
func (t *Table) Granted(ref leaseclient.Ref, predecessor string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.finished.latest[ref.Identity]; f != nil {
		f.after.granted(ref.LeaseID, predecessor)
	}
	for _, l := range t.jobsOf(ref.Identity) {
		if l.state.leased() && l.after.granted(ref.LeaseID, predecessor) {
			t.file.changed(l)
		}
	}
}
