package valkeystore

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// Waiters reports whether any other process is waiting for a lock. The store may not start
// recording refused acquisitions until the first call, so the lease holder should call Waiters
// every few seconds. If the holder itself is listed as waiting, it is ignored, because that entry
// may belong to the job that is currently running.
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
