package valkeystore

import (
	"context"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// WatchAs is like [Store.WatchContention], for a process that only needs notices about locks that
// it holds or is waiting for. When a per-job lease on any other lock is released, the store may not
// notify this process. instance must be the name that the process uses in its leases and in its
// [leaseclient.Turn] values.
func (s *Store) WatchAs(
	ctx context.Context, instance string, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string),
) error {
	return s.watch(ctx, watchHandlers{notice: onNotice, contention: onContention, instance: instance})
}

// subscribeAs also subscribes c to the sidecar channels that [Store.WatchAs] uses. If the server
// refuses the subscription, that isn't an error: the process just receives every notice instead.
func (s *Store) subscribeAs(ctx context.Context, c valkey.DedicatedClient, instance string) error {
	err := c.Do(ctx, c.B().Subscribe().Channel(s.keys.sidecar(instance), s.keys.sidecars()).Build()).Error()
	if _, refused := valkey.IsValkeyErr(err); refused {
		return nil
	}
	return err
}

// parseWakeup parses the message that tells a sidecar that a lock is free for its waiting job; see
// call_waiter in scripts/lib/notices.lua.
func parseWakeup(message string) (leaseclient.Notice, bool) {
	lockKey, ok := strings.CutPrefix(message, "turn ")
	return leaseclient.Notice{LockKey: lockKey, Turn: true}, ok
}
