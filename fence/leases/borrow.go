package leases

import (
	"cmp"
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// borrow returns a handle for the StarIntel lease whose ID and fencing token a write contains, even
// if another process has adopted that lease. The sidecar doesn't track, renew or release a borrowed
// lease. The store checks the lease again when it accepts the write.
func (m *Manager) borrow(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	const op = "borrow"
	if !m.opts.Pool.Adopt {
		return nil, &leaseclient.Error{
			Code: leaseclient.CodePolicyDenied, Op: op,
			Detail: "the write carries a StarIntel lease, which the sidecar cannot check because FENCERIDER_STARINTEL_PREFIX is not set",
		}
	}
	a, err := m.opts.Store.Adopt(ctx, leaseclient.AdoptRequest{
		Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token, Borrow: true,
		Deadline: time.Now().Add(m.opts.Deadline),
	})
	switch code := leaseclient.CodeOf(err); {
	case code == leaseclient.CodeOutcomeUnknown:
		// Only the lookup's outcome is unknown. Report the store as unavailable, so that the worker
		// doesn't think its write may have been applied.
		return nil, errUnavailable("", err)
	case code == leaseclient.CodeLost:
		const notCurrent = "the lease ID and fencing token in the write do not match StarIntel's current lease on this key"
		return nil, &leaseclient.Error{Code: code, Op: op, Detail: cmp.Or(leaseclient.AsError(err).Detail, notCurrent), Err: err}
	case err != nil:
		return nil, err
	}
	return borrowed(a.Lease.Ref()), nil
}

// borrowed is a [fence.Handle] for a lease that this sidecar uses but doesn't renew or release.
type borrowed leaseclient.Ref

func (h borrowed) Ref() leaseclient.Ref { return leaseclient.Ref(h) }
func (borrowed) Lost() <-chan struct{}  { return nil }
func (borrowed) Release(fence.Linger)   {}
