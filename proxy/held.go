package proxy

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// held is the sidecar's leases as the API sees them.
type held struct{ s *Sidecar }

func (h held) Find(leaseID string) *leaseclient.Keeper { return h.s.leases.Keeper(leaseID) }
func (h held) Coming(leaseID string) bool              { return h.s.leases.Recovering(leaseID) }
func (h held) Count() int                              { return h.s.leases.Count() }

// Keep implements [api.Held].
func (h held) Keep(ctx context.Context, a *leaseclient.Acquired, b api.Liveness) error {
	if err := h.s.leases.CheckRepetition(a.Lease.LeaseID, b.Heartbeat, b.Connection); err != nil {
		return err
	}
	var conn leases.Conn
	if c, ok := ctx.Value(connKey{}).(*controlConn); ok && b.Connection {
		c.keeps.Store(true)
		conn = c
	}
	if err := h.s.leases.Tie(a.Lease.LeaseID, b.Heartbeat, b.Connection, conn); err != nil {
		return err
	}
	if h.s.refusesLeases() {
		return nil // the lease runs out by itself, since nobody would renew it
	}
	kept := make(chan *leaseclient.Keeper, 1)
	h.s.group.Go(func() {
		kept <- h.s.leases.Keep(a, leases.Terms{})
	})
	var k *leaseclient.Keeper
	select {
	case k = <-kept:
	case <-ctx.Done():
		return &leaseclient.Error{
			Code: leaseclient.CodeOutcomeUnknown, Op: "acquire", RetryAfter: time.Second, Err: ctx.Err(),
			Detail: "The lease is acquired, and what earlier leases had accepted is not finished yet: repeat the request by its id",
		}
	}
	if k.Loss().Reason != "" {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "acquire", Detail: "the lease was acquired and has ended since"}
	}
	return nil
}

// Closed implements [api.Held].
func (h held) Closed() string {
	switch {
	case h.s.refusesLeases():
		return leases.ShuttingDown
	case h.s.leases.Passive():
		return leases.Passive
	}
	return ""
}

// Adopt implements [api.Held].
func (h held) Adopt(a *leaseclient.Adopted) {
	from := leases.Adopted
	if a.Renewable {
		from = leases.StarIntel
	}
	acquired := &leaseclient.Acquired{
		Lease: a.Lease, Current: leaseclient.StateActive, Now: a.Now, Sent: a.Sent, Predecessor: a.Predecessor,
	}
	h.s.leases.Keep(acquired, leases.Terms{Origin: from})
}
