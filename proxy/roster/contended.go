package roster

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// WaiterReader reads the waiters that the lease store has recorded.
type WaiterReader interface {
	Waiters(ctx context.Context, id leaseclient.Identity, holder string) (leaseclient.Waiters, error)
}

// Contended returns those of a holder's locks for which anybody waits. If the store fails, the result has only the locks that were
// found until then.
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
