package valkeystore

import (
	"context"
	"errors"
	"sync"

	"github.com/valkey-io/valkey-go"
)

// marker.lua returns one of these values to say whether the Valkey server has changed since the
// shard's marker (its metadata hash) was written.
const (
	// changeNone means that the shard's marker already records the current Valkey server.
	changeNone = "none"
	// changePossibleLoss means that Valkey has restarted or failed over since the shard's marker
	// was written, and may have lost data.
	changePossibleLoss = "forgetful"
)

// recordChangeWorkers limits how many shard markers are updated concurrently after a Valkey restart
// or failover.
const recordChangeWorkers = 16

// recordServerChange records in a shard's marker (its metadata hash) which Valkey server now hosts
// the shard. If that server may have lost data, commits on the shard pause briefly. In that case,
// all other shards are updated right away too, so that their pauses overlap instead of happening
// one after another.
func (s *Store) recordServerChange(ctx context.Context, c call, l *layout) error {
	shard := l.shardOf(c)
	first, err := s.recordServer(ctx, c.op, l, shard)
	if first {
		s.recordServerInOtherShards(ctx, c.op, l, shard)
		s.rewriteAOF(ctx)
		if s.opts.OnHistoryChange != nil {
			s.opts.OnHistoryChange(shard)
		}
	}
	return err
}

// recordServer records in a shard's marker (its metadata hash) which Valkey server now hosts the
// shard. It returns true if the server may have lost data and this call was the first to record
// that.
func (s *Store) recordServer(ctx context.Context, op string, l *layout, shard int) (first bool, err error) {
	a, err := s.run(ctx, call{op: op, script: scripts.recordRestart, shard: shard}, l)
	switch {
	case err != nil:
		// The caller's operation hasn't run yet, so report the store as unavailable rather than the
		// outcome as unknown.
		return false, unavailable(op, err)
	case a.code == "noted" && len(a.rest) == 2:
		return a.first() == "first", nil
	}
	s.invalidateLayout(l)
	if a.code == "moved" {
		return false, nil
	}
	return false, unavailable(op, errors.New(a.first()))
}

// recordServerInOtherShards calls recordServer for every shard other than except. An unreachable
// shard is updated later, by the next client that uses it.
func (s *Store) recordServerInOtherShards(ctx context.Context, op string, l *layout, except int) {
	shards := make(chan int, l.shards)
	for shard := range l.shards {
		if shard != except {
			shards <- shard
		}
	}
	close(shards)
	var workers sync.WaitGroup
	for range min(recordChangeWorkers, l.shards) {
		workers.Go(func() {
			for shard := range shards {
				if _, err := s.recordServer(ctx, op, l, shard); err != nil {
					return
				}
			}
		})
	}
	workers.Wait()
}

// rewriteAOF sends BGREWRITEAOF to the Valkey servers after a restart. If a server crashed in the
// middle of a script, its append-only file contains an unfinished transaction, and new writes are
// appended after it. On its next start, the server would discard everything from that transaction
// onward, including acknowledged writes. If the store's user may not run BGREWRITEAOF, an operator
// has to run it.
func (s *Store) rewriteAOF(ctx context.Context) {
	client, err := s.connect(ctx)
	if err != nil {
		return
	}
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes()
	}
	for _, node := range nodes {
		if !s.runsWithoutAOF(ctx, node) {
			_ = node.Do(ctx, node.B().Bgrewriteaof().Build()).Error()
		}
	}
}
