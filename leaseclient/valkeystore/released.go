package valkeystore

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// noteRelease keeps a released lease from committing if the server forgets the release. end is the boot time
// at which the lease would have expired.
//
// Only its holder commits under a brief lease, so the holder's memory is enough. The same holds after a restart for
// a lease that has always been local. Every process may commit under any other lease, so the registry is told.
// If that fails, it is repeated in the background.
func (s *Store) noteRelease(ctx context.Context, r leaseclient.ReleaseRequest, end time.Duration, local bool) error {
	registered := s.forgetRegistration(r.LeaseID)
	if r.Brief == nil || registered || s.starIntel != nil {
		s.released.add(r.LeaseID, end, s.opts.Clock.Boot())
	}
	if r.Brief != nil || local || s.opts.Registry == nil {
		return nil
	}
	return s.tell(ctx, r.Identity, r.Token)
}

// noteRevocation keeps a lease that an operator has ended from committing through this process, if the server forgets
// that end and no registry knows it.
func (s *Store) noteRevocation(leaseID string) {
	if now := s.opts.Clock.Boot(); s.reservesByClock() {
		s.released.add(leaseID, now+s.opts.Policy.MaxLifetimeCeiling, now)
	}
}
