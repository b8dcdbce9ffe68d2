package roster

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// WaiterReader reads the waiters that the lease store has recorded, and the reports.
type WaiterReader interface {
	Reader
	Waiters(ctx context.Context, id leaseclient.Identity, holder string) (leaseclient.Waiters, error)
}

// Wanted returns those of a holder's locks for which anybody waits. If the store fails, the result has only the locks that were
// found until then.
func Wanted(ctx context.Context, store WaiterReader, holder string, locks []leaseclient.Identity) map[leaseclient.Identity]bool {
	wanted := map[leaseclient.Identity]bool{}
	uncertain := map[leaseclient.Identity]bool{}
	for _, id := range locks {
		waiters, err := store.Waiters(ctx, id, holder)
		switch {
		case err != nil:
			return wanted
		case waiters.Any:
			wanted[id] = true
		case !waiters.Complete:
			uncertain[id] = true
		}
	}
	if len(uncertain) == 0 {
		return wanted
	}
	// Sidecars up to v0.7.0 record only their jobs at the lock. Their other callers are in their reports.
	list, err := readShards(ctx, store)
	if err != nil {
		return wanted
	}
	for _, sidecar := range list.Sidecars {
		for _, item := range sidecar.Items {
			if callerWaits := item.Kind == Waiting && item.Jobs == 0; callerWaits && uncertain[item.Identity] {
				wanted[item.Identity] = true
			}
		}
	}
	return wanted
}
