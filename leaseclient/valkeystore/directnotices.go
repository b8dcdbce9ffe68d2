package valkeystore

import (
	"context"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// WatchAs is [Store.WatchContention] for a process that needs only the notices of the locks that it holds or waits for.
// The release of another brief lease may be left out. instance is the process's name in its leases and in its turns.
func (s *Store) WatchAs(
	ctx context.Context, instance string, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string),
) error {
	return s.watch(ctx, watchHandlers{notice: onNotice, contention: onContention, instance: instance})
}

// subscribeAs adds the channels of [Store.WatchAs] to a subscription of the notices. A refusal is no error: the process
// then counts as one that needs every notice.
func (s *Store) subscribeAs(ctx context.Context, c valkey.DedicatedClient, instance string) error {
	err := c.Do(ctx, c.B().Subscribe().Channel(s.keys.sidecar(instance), s.keys.sidecars()).Build()).Error()
	if _, refused := valkey.IsValkeyErr(err); refused {
		return nil
	}
	return err
}

// parseWakeup reads a message from call_waiter in scripts/lib/notices.lua.
func parseWakeup(message string) (leaseclient.Notice, bool) {
	lockKey, ok := strings.CutPrefix(message, "turn ")
	return leaseclient.Notice{LockKey: lockKey, Turn: true}, ok
}
