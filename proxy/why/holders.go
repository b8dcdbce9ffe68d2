package why

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/roster"
)

const (
	// holdersTimeout bounds the search for holders, so that a slow lease store does not hold up the status page.
	holdersTimeout = time.Second
	// maxHolders bounds the locks that one search reads.
	maxHolders = 10
)

// Holders names the process that has acquired the lease of each of the first waits. A lock is left out if it is free, if it is
// outside the asker's scope, or if the lease store does not reply in time.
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
