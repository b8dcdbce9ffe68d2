package valkeystore

import (
	"context"
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// errAwaitingHolderRenewal refuses a commit under a local lease of an earlier history. See "Local leases" in the package documentation.
var errAwaitingHolderRenewal = errors.New("the lease store has restarted, and the sidecar that holds the lease has not renewed it since")

// requestsLocal reports whether an acquisition asks for a local lease. The script grants one only with reserved tokens.
func (s *Store) requestsLocal(r leaseclient.AcquireRequest) bool {
	return r.Local && !r.Brief && !s.sharesLock(r.Identity)
}

// roleOf tells renew.lua what this process knows of a lease. A holder may still release the lease without the registry.
// A voucher has not released the lease, and will tell the registry when it does.
//
// Release takes a lease from held first, and then from local. So a lease that is being released has no voucher.
func (s *Store) roleOf(leaseID string) string {
	switch now := s.opts.Clock.Boot(); {
	case s.local.contains(leaseID, now):
		return "holder"
	case s.held.contains(leaseID, now):
		return "voucher"
	}
	return "other"
}

// renew runs renew.lua, and vouches for a local lease if the script demands that.
func (s *Store) renew(ctx context.Context, leaseID string, c call) (*reply, error) {
	a, err := s.do(ctx, c)
	if err != nil || a.code != "unvouched" {
		return a, err
	}
	s.local.take(leaseID, s.opts.Clock.Boot())
	return s.do(ctx, c)
}
