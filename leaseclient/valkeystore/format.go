package valkeystore

import (
	"context"
	"fmt"
	"strconv"
)

// Upgrade converts the namespace to [LatestFormat], and returns the number of shards that were in
// an older format. Afterwards, versions that don't support the new format refuse to use the
// namespace. If dry is set, nothing is changed.
//
// Shard 0, which clients read first, is upgraded last, and calling Upgrade again completes an
// interrupted upgrade. Stores that are already open keep working, but don't start writing batches
// until they are reopened.
//
// Upgrade scans the whole registry, because future fencing tokens must be higher than every token
// recorded there. If this store has no registry, the first store that has a registry does the scan
// before it grants its first lease.
func (s *Store) Upgrade(ctx context.Context, dry bool) (moved int, err error) {
	return s.UpgradeWithProgress(ctx, dry, nil)
}

// UpgradeWithProgress is like [Store.Upgrade], but calls progress with the number of registry
// entries read so far. If progress isn't nil, a dry run also scans the registry, and so reports any
// registry error that would make the real upgrade fail.
func (s *Store) UpgradeWithProgress(ctx context.Context, dry bool, progress func(entries int)) (moved int, err error) {
	const op = "upgrade"
	l, err := s.loadLayout(ctx, op)
	if err != nil {
		return 0, err
	}
	histories := make(map[int]string)
	for shard := range l.shards {
		earlier, history, err := s.upgradeShard(ctx, shard, "", "")
		if err != nil {
			return 0, err
		}
		if earlier {
			histories[shard] = history
		}
	}
	if len(histories) == 0 || dry && progress == nil {
		return len(histories), nil
	}
	var scan registryScan
	if s.opts.Registry != nil {
		if err := s.scanRegistry(ctx, l, &scan, progress); err != nil {
			return 0, err
		}
	}
	if dry {
		return len(histories), nil
	}
	defer s.invalidateLayout(nil)
	for shard := l.shards - 1; shard >= 0; shard-- {
		highest := ""
		if scan.done {
			highest = strconv.FormatUint(scan.highest[shard], 10)
		}
		earlier, _, err := s.upgradeShard(ctx, shard, histories[shard], highest)
		if err != nil {
			return moved, err
		}
		if earlier {
			moved++
		}
	}
	return moved, nil
}

// upgradeShard upgrades one shard. history is the shard's history ID from an earlier call. That ID
// changes when Valkey restarts or fails over, and the shard is upgraded only if it hasn't changed.
// If history is empty, the call is a dry run. upgradeShard returns whether the shard was in an
// older format, and the shard's current history ID.
func (s *Store) upgradeShard(ctx context.Context, shard int, history, highest string) (earlier bool, has string, err error) {
	a, err := s.do(ctx, call{
		op: "upgrade", script: scripts.upgrade, shard: shard, success: "upgraded",
		args: func(*layout, int) []string { return []string{history, highest} },
	})
	if err != nil {
		return false, "", fmt.Errorf("shard %d: %w", shard, err)
	}
	v := a.reader()
	return v.text() == "first", v.text(), nil
}
