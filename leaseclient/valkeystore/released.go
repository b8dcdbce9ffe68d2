package valkeystore

import (
	"context"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// recordRelease records a release outside Valkey, so that the lease still can't commit if Valkey
// loses the release. end is the boot clock time at which the lease would have expired. Where the
// release is recorded depends on who may commit under the lease:
//
//   - Only the holder commits under a per-job lease, so the holder's memory is enough.
//   - After a Valkey restart, only the holder may commit under a lease that has always been local
//     (see [leaseclient.AcquireRequest].Local). The holder's memory is enough here too.
//   - Any process may commit under other leases, so their release is written to the registry. If
//     that write fails, it is retried in the background.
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

// recordLeaseEnd remembers that a lease is no longer active. Without a registry, Valkey could lose
// data and show the lease as active again. This process then still refuses commits under it. The
// entry is kept for the longest possible lease lifetime, because an unaware holder could keep
// renewing the lease for that long.
func (s *Store) recordLeaseEnd(leaseID string) {
	s.refuseFor(leaseID, s.opts.Policy.MaxLifetimeCeiling)
}

// refuseFor makes this process refuse commits under a lease for duration d, in case the lease
// reappears after Valkey loses data. It has an effect only if the store uses clock-based tokens
// instead of a registry.
func (s *Store) refuseFor(leaseID string, d time.Duration) {
	if now := s.opts.Clock.Boot(); s.reservesByClock() {
		s.released.add(leaseID, now+d, now)
	}
}

// usesLease reports whether this process holds or has adopted the lease, and the lease may still be
// active. Callers use it to limit which ended leases they remember, because remembering all of them
// would take too much memory.
func (s *Store) usesLease(leaseID string) bool {
	now := s.opts.Clock.Boot()
	return s.held.contains(leaseID, now) || s.adopted.contains(leaseID, now)
}

// recordNotice remembers that the lease in a release or revocation notice has ended. A lease that
// its owner released is remembered for only one maximum TTL, because the owner won't renew it
// again.
func (s *Store) recordNotice(n leaseclient.Notice) {
	switch {
	case n.Forced:
		s.recordLeaseEnd(n.LeaseID)
	case s.reservesByClock() && s.usesLease(n.LeaseID):
		s.refuseFor(n.LeaseID, s.opts.Policy.MaxTTL)
	}
}

// recordInspection updates this process's records after it has inspected lease l. If an adopted
// lease is still active, its expiry is extended to boot clock time end. If a lease that this
// process uses is no longer active, it is remembered as ended.
func (s *Store) recordInspection(l leaseclient.Lease, end time.Duration) {
	switch {
	case l.State == leaseclient.StateActive:
		s.adopted.extend(l.LeaseID, end, s.opts.Clock.Boot())
	case s.usesLease(l.LeaseID):
		s.recordLeaseEnd(l.LeaseID)
	}
}

// recordRefusedRenewal remembers that a lease has ended after its renewal failed with lease_lost.
// It first checks that the request had the right owner and token, because a request with wrong
// values fails with the same code even if the lease is still active.
func (s *Store) recordRefusedRenewal(r leaseclient.RenewRequest) {
	receipt := replyReader{left: strings.Split(s.receipts.get(r.LeaseID), "\x00")}
	l, err := receipt.lease(r.Identity.LockKey(), r.LeaseID)
	if err == nil && l.PrincipalID == r.PrincipalID && l.InstanceID == r.InstanceID && l.Token == r.Token {
		s.recordLeaseEnd(r.LeaseID)
	}
}
