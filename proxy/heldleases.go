package proxy

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// heldLeases gives the lease API access to the sidecar's leases. It implements [api.HeldLeases].
type heldLeases struct{ s *Sidecar }

func (h heldLeases) Find(leaseID string) *leaseclient.Keeper { return h.s.leases.Keeper(leaseID) }
func (h heldLeases) IsResuming(leaseID string) bool          { return h.s.leases.Recovering(leaseID) }
func (h heldLeases) Count() int                              { return h.s.leases.Count() }

// Keep implements [api.HeldLeases].
func (h heldLeases) Keep(ctx context.Context, a *leaseclient.Acquired, b api.Liveness) error {
	if err := h.s.leases.CheckRepeatedAcquire(a.Lease.LeaseID, b.Heartbeat, b.Connection); err != nil {
		return err
	}
	var conn leases.Conn
	if c, ok := ctx.Value(connKey{}).(*controlConn); ok && b.Connection {
		c.hasBoundLease.Store(true)
		conn = c
	}
	if err := h.s.leases.TrackWorker(a.Lease.LeaseID, b.Heartbeat, b.Connection, conn); err != nil {
		return err
	}
	if h.s.refusesLeases() {
		return nil // The sidecar is shutting down, so leave the lease to expire.
	}
	kept := make(chan *leaseclient.Keeper, 1)
	h.s.group.Go(func() {
		kept <- h.s.leases.Keep(a, leases.KeepOptions{})
	})
	var k *leaseclient.Keeper
	select {
	case k = <-kept:
	case <-ctx.Done():
		return &leaseclient.Error{
			Code: leaseclient.CodeOutcomeUnknown, Op: "acquire", RetryAfter: time.Second, Err: ctx.Err(),
			Detail: "The lease was acquired, but writes accepted under earlier leases are still in flight. " +
				"Retry with the same request ID",
		}
	}
	if k.Loss().Reason != "" {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "acquire",
			Detail: "the lease was acquired, but was lost or released before the request completed"}
	}
	return nil
}

// ClosedReason implements [api.HeldLeases].
func (h heldLeases) ClosedReason() string {
	switch {
	case h.s.refusesLeases():
		return leases.ShuttingDown
	case h.s.leases.Passive():
		return leases.Passive
	}
	return ""
}

// Adopt implements [api.HeldLeases].
func (h heldLeases) Adopt(a *leaseclient.Adopted) {
	from := leases.Adopted
	if a.Renewable {
		from = leases.StarIntel
	}
	acquired := &leaseclient.Acquired{
		Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent, Predecessor: a.Predecessor,
	}
	h.s.leases.Keep(acquired, leases.KeepOptions{Origin: from})
}
