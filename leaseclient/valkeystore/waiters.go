package valkeystore

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// Waiters reports whether any other process is waiting for a lock. The lease holder should call it
// every few seconds, because the store may not record refused acquisitions until the first call.
// The holder's own position among the waiting jobs is ignored, because that position may belong to
// the job that is currently running.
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
