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

// pastLosses has the leases of the latest runs that were lost or repeated, the oldest first. The refusal of such a run's write
// can come after its job is over.
type pastLosses struct{ leases []lostLease }

// add records the lease of a run, and whether the run forfeits its name.
func (p *pastLosses) add(ref leaseclient.Ref, now time.Duration, forfeits bool) {
	if ref.LeaseID == "" {
		return
	}
	l := lostLease{id: ref.LeaseID, targetID: ref.Identity.TargetID, at: now}
	if forfeits {
		l.forfeited = &ref
	}
	p.leases = append(p.leases, l)
	p.leases = p.leases[max(0, len(p.leases)-maxLostLeases):]
}

// has reports whether a run under a lease was lost or repeated.
func (p *pastLosses) has(leaseID string) bool {
	return slices.ContainsFunc(p.leases, func(l lostLease) bool { return l.id == leaseID })
}

// mayWrite reports whether one of the runs may still write for a target, or for any if targetID is empty.
func (p *pastLosses) mayWrite(targetID string, now time.Duration) bool {
	return slices.ContainsFunc(p.leases, func(l lostLease) bool {
		return (targetID == "" || l.targetID == targetID) && now <= l.at+UnseenJobTime
	})
}

// forfeitOf returns the record of a forfeited lease, or nil.
func (p *pastLosses) forfeitOf(leaseID string) *lostLease {
	i := slices.IndexFunc(p.leases, func(l lostLease) bool { return l.forfeited != nil && l.id == leaseID })
	if i < 0 {
		return nil
	}
	return &p.leases[i]
}

// spare takes back the forfeit of a run whose lease has ended just behind its acknowledgement.
func (p *pastLosses) spare(leaseID string) {
	if l := p.forfeitOf(leaseID); l != nil {
		l.forfeited = nil
	}
}
