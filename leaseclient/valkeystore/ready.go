package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// readyShards is how many shards of a cluster are asked whether they take writes.
const readyShards = 64

// Ready returns nil if the store can take work: it is reachable and durable, its namespace is open,
// and it has enough replicas and room for writes. In a cluster, a node that is down is ignored,
// because the other shards work. A node that has lost its shards is not ignored.
// The error is typed like that of any operation.
func (s *Store) Ready(ctx context.Context) error {
	const op = "probe"
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	s.invalidateLayout(nil)
	client, err := s.connect(ctx)
	if err != nil {
		return unavailable(op, err)
	}
	s.followPrimary(followEvery)
	if err := s.checkWaitAOF(ctx, op, client); err != nil {
		return err
	}
	l, err := s.loadLayout(ctx, op)
	if err != nil {
		return err
	}
	if err := s.checkFormatOfReplicasOnly(op, l.format); err != nil {
		return err
	}
	if err := s.probeShards(ctx, op, l, client.Mode() == valkey.ClientModeCluster); err != nil {
		return unavailable(op, err)
	}
	return nil
}

// errShardNotOpen is wrapped by the error for a shard whose marker is gone, corrupt or not ready.
var errShardNotOpen = errors.New("a shard is not open")

// probeShards asks the next shards whether they take writes: one on a single server, and [readyShards] in a cluster.
// A shard that fails is asked again by the next check, so readiness does not flap.
func (s *Store) probeShards(ctx context.Context, op string, l *layout, cluster bool) (err error) {
	count := 1
	if cluster {
		count = min(l.shards, readyShards)
	}
	s.mu.Lock()
	first := s.nextProbed
	s.mu.Unlock()
	shard := first % l.shards
	for range count {
		err = s.checkWritable(ctx, op, l, shard)
		refuses := errors.Is(err, leaseclient.ErrReplicas) || errors.Is(err, leaseclient.ErrNoRoom) || errors.Is(err, errShardNotOpen)
		if refuses || err != nil && !cluster {
			break
		}
		shard, err = (shard+1)%l.shards, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.nextProbed == first {
		s.nextProbed = shard
	}
	return err
}

// checkWritable returns why a shard would not accept a commit.
func (s *Store) checkWritable(ctx context.Context, op string, l *layout, shard int) error {
	c := call{op: op, script: scripts.writable, shard: shard, args: func(*layout, int) []string {
		return []string{strconv.Itoa(s.opts.MinReplicas), s.registryMode()}
	}}
	a, err := s.run(ctx, c, l)
	if err == nil && a.code == "history_changed" {
		if err = s.recordServerChange(ctx, c, l); err == nil {
			a, err = s.run(ctx, c, l)
		}
	}
	if err == nil && a.code == "unreserved" {
		if err = s.awaitTokens(ctx, l, shard, 0); err == nil {
			a, err = s.run(ctx, c, l)
		}
	}
	if e, ok := errors.AsType[*valkey.ValkeyError](err); ok {
		switch class, _, _ := cutWord(e.Error()); class {
		case "NOREPLICAS":
			return fmt.Errorf("%w for its min-replicas-to-write", leaseclient.ErrReplicas)
		case "OOM", "MISCONF":
			return fmt.Errorf("%w: %w", leaseclient.ErrNoRoom, e)
		}
	}
	switch {
	case err != nil || a.code == "writable":
		return err
	case a.code == "lacks_replicas":
		return fmt.Errorf("%w: MinReplicas (FENCERIDER_VALKEY_MIN_REPLICAS) demands %d", leaseclient.ErrReplicas, s.opts.MinReplicas)
	default:
		return fmt.Errorf("%w: %w", errShardNotOpen, s.refusalOf(op, shard, a))
	}
}

// checkWaitAOF refuses a server on which the user cannot run WAITAOF, because no acquisition
// would succeed. It ignores other failures, since a replica in a cluster also refuses the command.
func (s *Store) checkWaitAOF(ctx context.Context, op string, client valkey.Client) error {
	if s.opts.AllowVolatile {
		return nil
	}
	if s.opts.ReplicasOnly {
		return checkReplicationSupport(ctx, op, client)
	}
	// With these arguments WAITAOF returns at once, so it needs no dedicated connection.
	err := client.Do(ctx, client.B().Arbitrary("WAITAOF").Args("0", "0", "1").Build()).Error()
	if e, ok := valkey.IsValkeyErr(err); denied(err) || ok && strings.Contains(e.Error(), "unknown command") {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: op, Detail: "no lease can be acquired on this server", Err: leaseclient.ErrNoWaitAOF}
	}
	return nil
}
