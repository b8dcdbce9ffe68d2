package leases

import (
	"cmp"
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// borrow returns the lease of StarIntel that a write names, whoever has adopted it. The sidecar neither keeps, renews nor
// releases that lease. The store checks the lease again when it accepts the write.
func (m *Manager) borrow(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	const op = "borrow"
	if !m.opts.Pool.Adopt {
		return nil, &leaseclient.Error{
			Code: leaseclient.CodePolicyDenied, Op: op,
			Detail: "the write names a lease of StarIntel, and FENCERIDER_STARINTEL_PREFIX is not set",
		}
	}
	a, err := m.opts.Store.Adopt(ctx, leaseclient.AdoptRequest{
		Identity: r.Identity, LeaseID: r.MessageLease.LeaseID, Token: r.MessageLease.Token, Borrow: true,
		Deadline: time.Now().Add(m.opts.Deadline),
	})
	switch code := leaseclient.CodeOf(err); {
	case code == leaseclient.CodeOutcomeUnknown:
		// The worker must not conclude that its write may have been made.
		return nil, errUnavailable("", err)
	case code == leaseclient.CodeLost:
		const notCurrent = "the lease id and fencing token in the write are not those of StarIntel's current lease of its target"
		return nil, &leaseclient.Error{Code: code, Op: op, Detail: cmp.Or(leaseclient.AsError(err).Detail, notCurrent), Err: err}
	case err != nil:
		return nil, err
	}
	return borrowed(a.Lease.Ref()), nil
}

// borrowed is a lease without a keeper. It implements [fence.Handle].
type borrowed leaseclient.Ref

func (h borrowed) Ref() leaseclient.Ref { return leaseclient.Ref(h) }
func (borrowed) Lost() <-chan struct{}  { return nil }
func (borrowed) Release(fence.Linger)   {}
