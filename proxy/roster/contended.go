package roster

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// WaiterReader asks the lease store whether anyone is waiting for a lock.
type WaiterReader interface {
	Waiters(ctx context.Context, id leaseclient.Identity, holder string) (leaseclient.Waiters, error)
}

// Contended returns the subset of holder's locks that someone is waiting for. If a store call
// fails, it returns the locks found up to that point.
func Contended(ctx context.Context, store WaiterReader, holder string, locks []leaseclient.Identity) map[leaseclient.Identity]bool {
	contended := map[leaseclient.Identity]bool{}
	for _, id := range locks {
		waiters, err := store.Waiters(ctx, id, holder)
		if err != nil {
			break
		}
		if waiters.Any {
			contended[id] = true
		}
	}
	return contended
}
