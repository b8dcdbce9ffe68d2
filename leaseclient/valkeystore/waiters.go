package valkeystore

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// Waiters reports whether anybody waits for a lock. The lock's holder calls it every few seconds, since the store may
// record no refusal before the first call. The holder's own place in the order does not count, since it may be that of the
// running job.
func (s *Store) Waiters(ctx context.Context, id leaseclient.Identity, holder string) (leaseclient.Waiters, error) {
	a, err := s.read(ctx, call{
		op: "read waiters", script: scripts.waiters, lockKey: id.LockKey(), identity: id, success: "read",
		args: func(*layout, int) []string { return []string{holder} },
	})
	if err != nil {
		return leaseclient.Waiters{}, err
	}
	v := a.reader()
	return leaseclient.Waiters{Any: v.text() == "true", Complete: v.text() == "true"}, nil
}
