package why

import (
	"context"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Origin identifies a lease under which a job sent a result that was then stored in a document. For
// each lock, the document records only the most recent such lease. The sidecar uses origins to
// refuse results that arrive out of order.
type Origin struct {
	Token uint64 `json:"fencing_token"`
	// Identity is the origin's lock. It is zero if the lock is unknown in this namespace or outside
	// the requester's scope.
	Identity leaseclient.Identity `json:"lock_identity,omitzero"`
	// Sender is the lease under which the result was sent, or nil if the lease store has no record
	// of it. A document's stamp (the lease data that the sidecar adds to it) can list several
	// origins, but includes a lease ID only for the most recent one.
	Sender *Lease `json:"sender,omitempty"`
}

// describeOrigins looks up the lock and the sending lease of each origin in a document's stamp.
func (in *query) describeOrigins(ctx context.Context, stored fence.Origins) (all []Origin, err error) {
	for _, o := range stored.All() {
		log, err := in.Store.LoggedOf(ctx, o.LockKey)
		if err != nil {
			return nil, err
		}
		shown := Origin{Token: o.Token}
		if log.Identity != (leaseclient.Identity{}) && in.inScope(log.Identity) {
			shown.Identity = log.Identity
			if shown.Sender, err = in.findLease(ctx, log.Identity, o.LeaseID); err != nil {
				return nil, err
			}
		}
		all = append(all, shown)
	}
	return all, nil
}

// String formats the origin's lock, lease and sender for display, omitting whatever is unknown.
func (o Origin) String() string {
	lock := "a lock that is unknown or outside your scope"
	if id := o.Identity; id.TargetID != "" {
		lock = id.TargetID + " (actor " + id.ActorName + ")"
	}
	if o.Sender == nil {
		return lock + ", " + Lease{Token: o.Token}.name()
	}
	return lock + ", " + o.Sender.name() + ", sent by " + o.Sender.Who.String()
}
