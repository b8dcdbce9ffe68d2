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
		if l, _ := in.activeLease(ctx, w.Identity); l != nil {
			holders[w.Identity] = l.Who.String()
		}
	}
	return holders
}

// ActiveLease describes the active lease of a lock, or returns nil if the lock is free. ctx must have
// a deadline. The holder of a lock outside the requester's scope counts as another owner.
func (e *Explainer) ActiveLease(ctx context.Context, id leaseclient.Identity) (*Lease, error) {
	in := &query{Explainer: e, ended: map[leaseclient.Owner]Who{}}
	in.deadline, _ = ctx.Deadline()
	l, err := in.activeLease(ctx, id)
	if l != nil && !e.inScope(id) {
		l.Who, l.LeaseID = Who{Other: true}, ""
	}
	return l, err
}

func (in *query) activeLease(ctx context.Context, id leaseclient.Identity) (*Lease, error) {
	switch r, err := in.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: in.deadline}); {
	case err == nil && r.Lease.State == leaseclient.StateActive:
		return new(in.describeLease(ctx, r.Lease, r.Now)), nil
	case leaseclient.CodeOf(err) == leaseclient.CodeNotFound:
		return nil, nil
	default:
		return nil, err
	}
}
