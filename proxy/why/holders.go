package why

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/roster"
)

const (
	// holdersTimeout limits how long looking up lease holders may take, so that a slow lease store
	// doesn't delay the status page.
	holdersTimeout = time.Second
	// maxHolders is the maximum number of locks whose holders are looked up in one call.
	maxHolders = 10
)

// Holders looks up the locks of the first maxHolders waits, and returns the name of the process
// that acquired each lock's lease. It omits a lock if the lock is free or outside the requester's
// scope, or if the lease store doesn't reply in time.
func (e *Explainer) Holders(ctx context.Context, waits []roster.Wait) map[leaseclient.Identity]string {
	in := &query{Explainer: e, ended: map[leaseclient.Owner]Who{}, deadline: time.Now().Add(holdersTimeout)}
	ctx, cancel := context.WithDeadline(ctx, in.deadline)
	defer cancel()
	holders := map[leaseclient.Identity]string{}
	for _, w := range waits[:min(len(waits), maxHolders)] {
		if !e.inScope(w.Identity) {
			continue
		}
		r, err := e.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: w.Identity, Deadline: in.deadline})
		if err == nil && r.Lease.State == leaseclient.StateActive {
			holders[w.Identity] = in.describeLease(ctx, r.Lease, r.Now).Who.String()
		}
	}
	return holders
}
