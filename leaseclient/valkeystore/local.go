package valkeystore

import (
	"context"
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// errAwaitingHolderRenewal means that a commit has to wait until the lease holder renews the lease.
// The lease is local, so its release wouldn't be recorded in the registry. Valkey has restarted or
// failed over since the grant, so only the holder knows whether the lease was released. See "Local
// leases" in the package documentation.
var errAwaitingHolderRenewal = errors.New("the lease store has restarted, " +
	"so this lease cannot be used until the sidecar that holds it has renewed it")

// requestsLocal reports whether r asks for a local lease, whose release doesn't have to be recorded
// in the registry. The script grants a local lease only if the shard reserves its fencing tokens in
// advance.
func (s *Store) requestsLocal(r leaseclient.AcquireRequest) bool {
	return r.Local && !r.Brief && !s.sharesLock(r.Identity)
}

// roleOf returns this process's role for a lease, which renew.lua uses to decide whether a local
// lease can be renewed:
//
//   - "holder": the process holds the lease, and may still release it without updating the
//     registry.
//   - "voucher": the process vouches that it hasn't released the lease, and will record the release
//     in the registry.
//   - "other": the process doesn't hold the lease.
//
// Release removes a lease from s.held before s.local, so the role is never "voucher" for a lease
// that is being released.
func (s *Store) roleOf(leaseID string) string {
	switch now := s.opts.Clock.Boot(); {
	case s.local.contains(leaseID, now):
		return "holder"
	case s.held.contains(leaseID, now):
		return "voucher"
	}
	return "other"
}

// renew runs renew.lua. A local lease (whose release isn't recorded in the registry) needs an extra
// step if Valkey has restarted since the grant. The script asks the holder to confirm that it
// hasn't released the lease. renew then stops treating the lease as local, and runs the script
// again.
func (s *Store) renew(ctx context.Context, leaseID string, c call) (*reply, error) {
	a, err := s.do(ctx, c)
	if err != nil || a.code != "unvouched" {
		return a, err
	}
	s.local.take(leaseID, s.opts.Clock.Boot())
	return s.do(ctx, c)
}
