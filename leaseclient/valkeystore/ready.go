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

// readyShards is the maximum number of shards that one readiness check probes in a cluster.
const readyShards = 64

// Ready returns nil if the store can accept work: Valkey is reachable and durable, the namespace is
// open, and there are enough replicas and enough space for writes. In a cluster, a node that is
// down doesn't fail the check, because the other shards still work, but a node that has lost its
// shards does. Ready returns the same typed errors as other operations.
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
var errShardNotOpen = errors.New("a shard of the lease store is not accepting requests")

// probeShards checks that shards accept writes, continuing in round-robin order from the previous
// check. It probes one shard on a single server, and up to [readyShards] in a cluster. After a
// failure, the next check starts with the same shard, so that readiness doesn't flap.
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

// checkWritable returns nil if the shard would accept a commit, and otherwise an error that
// explains why not.
func (s *Store) checkWritable(ctx context.Context, op string, l *layout, shard int) error {
	c := call{op: op, script: scripts.writable, shard: shard, args: func(*layout, int) []string {
		return []string{strconv.Itoa(s.requiredReplicas()), s.registryMode()}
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
			return fmt.Errorf("%w to satisfy Valkey's min-replicas-to-write setting", leaseclient.ErrReplicas)
		case "OOM", "MISCONF":
			return fmt.Errorf("%w: %w", leaseclient.ErrNoRoom, e)
		}
	}
	switch {
	case err != nil || a.code == "writable":
		return err
	case a.code == "lacks_replicas":
		return fmt.Errorf("%w: %d must be in sync; see MinReplicas (FENCERIDER_VALKEY_MIN_REPLICAS)", leaseclient.ErrReplicas, s.requiredReplicas())
	default:
		return fmt.Errorf("%w: %w", errShardNotOpen, s.refusalOf(op, shard, a))
	}
}

// checkWaitAOF returns an error if the store's user can't run WAITAOF on the server, because
// acquisitions depend on that command. Other WAITAOF errors are ignored, because a cluster replica
// also refuses the command.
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
