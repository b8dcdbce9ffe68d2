package valkeystore

import (
	"context"
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// RaiseFloor makes all later fencing tokens higher than token, and ends no lease. It is for development, where an empty
// store takes the place of another one. It does not wait for the disk, and changes nothing in the formats 1 and 2.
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
