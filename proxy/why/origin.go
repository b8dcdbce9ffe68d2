package why

import (
	"context"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Origin is the latest result of one lock that a document has stored.
type Origin struct {
	Token uint64 `json:"fencing_token"`
	// Identity is zero for a lock that the namespace does not know, or that is out of the asker's scope.
	Identity leaseclient.Identity `json:"lock_identity,omitzero"`
	// Sender is nil if the store has no record of the lease. Only the first origin names its lease.
	Sender *Lease `json:"sender,omitempty"`
}

// describeOrigins describes the origins of a document.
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

// String names the lock and the sender of an origin, as far as they are known.
func (o Origin) String() string {
	lock := "a lock that is unknown or out of scope"
	if id := o.Identity; id.TargetID != "" {
		lock = id.TargetID + " (actor " + id.ActorName + ")"
	}
	if o.Sender == nil {
		return lock + ", " + Lease{Token: o.Token}.name()
	}
	return lock + ", " + o.Sender.name() + ", sent by " + o.Sender.Who.String()
}
