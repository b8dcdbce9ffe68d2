package valkeystore

import (
	"context"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// recordRelease keeps a released lease from committing if the server forgets the release. end is the boot time
// at which the lease would have expired.
//
// Only its holder commits under a brief lease, so the holder's memory is enough. The same holds after a restart for
// a lease that has always been local. Every process may commit under any other lease, so the registry is told.
// If that fails, it is repeated in the background.
func (s *Store) recordRelease(ctx context.Context, r leaseclient.ReleaseRequest, end time.Duration, local bool) error {
	registered := s.forgetRegistration(r.LeaseID)
	if r.Brief == nil || registered || s.sharesLock(r.Identity) {
		s.released.add(r.LeaseID, end, s.opts.Clock.Boot())
	}
	if r.Brief != nil || local || s.opts.Registry == nil {
		return nil
	}
	return s.releaseInRegistry(ctx, r.Identity, r.Token)
}

// recordLeaseEnd keeps a lease that somebody else has ended from committing through this process, if the server forgets
// that end and no registry knows it. A holder that has missed the end can renew the lease for its whole lifetime.
func (s *Store) recordLeaseEnd(leaseID string) {
	s.refuseFor(leaseID, s.opts.Policy.MaxLifetimeCeiling)
}

// refuseFor remembers the end of a lease for a time, where no registry does.
func (s *Store) refuseFor(leaseID string, d time.Duration) {
	if now := s.opts.Clock.Boot(); s.reservesByClock() {
		s.released.add(leaseID, now+d, now)
	}
}

// usesLease reports whether this process holds or has adopted a lease that may still be active. The ends of other
// leases are too many to remember.
func (s *Store) usesLease(leaseID string) bool {
	now := s.opts.Clock.Boot()
	return s.held.contains(leaseID, now) || s.adopted.contains(leaseID, now)
}

// recordNotice remembers the end that a notice tells of. A lease that its owner has released is not renewed.
func (s *Store) recordNotice(n leaseclient.Notice) {
	switch {
	case n.Forced:
		s.recordLeaseEnd(n.LeaseID)
	case s.reservesByClock() && s.usesLease(n.LeaseID):
		s.refuseFor(n.LeaseID, s.opts.Policy.MaxTTL)
	}
}

// recordInspection remembers the end of a lease in use, or its new expiry at the boot time end.
func (s *Store) recordInspection(l leaseclient.Lease, end time.Duration) {
	switch {
	case l.State == leaseclient.StateActive:
		s.adopted.extend(l.LeaseID, end, s.opts.Clock.Boot())
	case s.usesLease(l.LeaseID):
		s.recordLeaseEnd(l.LeaseID)
	}
}

// recordRefusedRenewal remembers the end of a lease whose renewal has got lease_lost. A request with a wrong owner or token
// gets that code too, and proves nothing.
func (s *Store) recordRefusedRenewal(r leaseclient.RenewRequest) {
	receipt := replyReader{left: strings.Split(s.receipts.get(r.LeaseID), "\x00")}
	l, err := receipt.lease(r.Identity.LockKey(), r.LeaseID)
	if err == nil && l.PrincipalID == r.PrincipalID && l.InstanceID == r.InstanceID && l.Token == r.Token {
		s.recordLeaseEnd(r.LeaseID)
	}
}
