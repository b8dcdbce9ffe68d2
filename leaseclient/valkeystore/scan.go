package valkeystore

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// registryScan is the state of a scan that finds each shard's highest fencing token in the
// registry. It lets a failed scan resume where it stopped.
type registryScan struct {
	generation string
	after      string
	entries    int
	done       bool
	highest    map[int]uint64
}

// scanRegistry continues scan until it has read the whole registry. If progress isn't nil, it is
// called after each page with the total number of entries read.
func (s *Store) scanRegistry(ctx context.Context, l *layout, scan *registryScan, progress func(entries int)) error {
	if scan.generation != l.generation {
		*scan = registryScan{generation: l.generation, highest: make(map[int]uint64)}
	}
	if scan.done {
		return nil
	}
	return s.eachRegistered(ctx, "read the registry", scan.after, func(page []leaseclient.Registered, next string) error {
		for _, e := range page {
			shard := l.shardOf(call{lockKey: e.Identity.LockKey()})
			scan.highest[shard] = max(scan.highest[shard], e.Highest())
		}
		scan.after, scan.done, scan.entries = next, next == "", scan.entries+len(page)
		if progress != nil {
			progress(scan.entries)
		}
		return nil
	})
}

// earlierTokens returns the highest fencing token that a shard may have granted before its first
// reservation, either in an older storage format or in a previous namespace with the same name.
func (s *Store) earlierTokens(ctx context.Context, l *layout, shard int) (uint64, error) {
	ceilings, err := s.reserver.Ceilings(ctx)
	if err != nil {
		return 0, err
	}
	highest, err := s.highestRegistered(ctx, l, shard)
	for other, ceiling := range ceilings {
		if other.Of != l.shards {
			highest = max(highest, ceiling)
		}
	}
	return highest, err
}

// highestRegistered returns the highest fencing token in the registry's entries for a shard's
// locks. All shards share one scan of the registry. If the registry is too large to scan before ctx
// is done, the next call resumes the scan.
func (s *Store) highestRegistered(ctx context.Context, l *layout, shard int) (uint64, error) {
	select {
	case scan := <-s.scan:
		defer func() { s.scan <- scan }()
		err := s.scanRegistry(ctx, l, scan, nil)
		return scan.highest[shard], err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}
