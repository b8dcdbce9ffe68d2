package valkeystore

import (
	"context"
	"fmt"
	"strconv"
)

// Upgrade moves the namespace to [LatestFormat], and returns the number of shards that had an earlier format.
// Versions that do not know the format refuse the namespace afterwards. With dry it changes nothing. Shard 0,
// which clients read first, is upgraded last, and a repeated call finishes an interrupted upgrade. Open stores
// keep working, and write batches only after their next start.
//
// The upgrade reads the whole registry, because later tokens must be above all tokens in it. If this store has
// no registry, the first store that has one reads it before its first grant.
func (s *Store) Upgrade(ctx context.Context, dry bool) (moved int, err error) {
	return s.UpgradeWithProgress(ctx, dry, nil)
}

// UpgradeWithProgress is [Store.Upgrade], and tells progress how many entries of the registry it has read. With
// progress, a dry run reads the registry too, and so fails where the upgrade would fail.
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

// upgradeShard upgrades one shard, provided that the shard's history is still the given one. With an empty
// history it changes nothing. It returns whether the shard had an earlier format, and the shard's history.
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
