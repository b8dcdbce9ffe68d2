package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// maxLostLeases bounds the leases of lost runs that a table remembers.
const maxLostLeases = 4096

// lostLease is the lease of a run that has ended without an acknowledgement that counts, at the boot time at.
type lostLease struct {
	id, targetID string
	at           time.Duration
	// forfeited is the lease, if a message that names it can be withheld; see forfeit.go.
	forfeited *leaseclient.Ref
}

// rememberLost keeps the lease of such a run, since the refusal of one of its writes can come after the job is over.
func (t *Table) rememberLost(ref leaseclient.Ref) {
	if ref.LeaseID != "" {
		t.lostLeases = append(t.lostLeases, lostLease{id: ref.LeaseID, targetID: ref.Identity.TargetID, at: t.now()})
		t.lostLeases = t.lostLeases[max(0, len(t.lostLeases)-maxLostLeases):]
	}
}

// wasLost reports whether a run under a lease was lost or repeated. t.mu must be held.
func (t *Table) wasLost(leaseID string) bool {
	return slices.ContainsFunc(t.lostLeases, func(l lostLease) bool { return l.id == leaseID })
}

// mayBeStale reports whether a lost run may have made a write, although the write has not got its lease. t.mu must be held.
func (t *Table) mayBeStale(w FailedWrite) bool {
	now := t.now()
	mayWrite := func(l lostLease) bool {
		return (w.TargetID == "" || l.targetID == w.TargetID) && now <= l.at+UnseenJobTime
	}
	return w.Named == "" && (len(t.in[lost]) > 0 || slices.ContainsFunc(t.lostLeases, mayWrite))
}
