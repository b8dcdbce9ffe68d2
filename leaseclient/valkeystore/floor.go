package valkeystore

import (
	"context"
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// RaiseFloor ensures that all future fencing tokens are higher than token, without affecting active
// leases. It is meant for development, where an empty store replaces an earlier store. It doesn't
// wait for the disk, and has no effect on a namespace in format 1 or 2.
func (s *Store) RaiseFloor(ctx context.Context, token uint64) error {
	const op = "raise floor"
	if token >= leaseclient.MaxToken {
		return &leaseclient.InvalidError{Field: "token", Reason: fmt.Sprintf("must be below %d", uint64(leaseclient.MaxToken))}
	}
	l, err := s.loadLayout(ctx, op)
	for shard := 0; err == nil && shard < l.shards; shard++ {
		_, err = s.do(ctx, call{
			op: op, script: scripts.floor, shard: shard, success: "raised",
			args: func(*layout, int) []string { return []string{strconv.FormatUint(token, 10)} },
		})
	}
	return err
}
