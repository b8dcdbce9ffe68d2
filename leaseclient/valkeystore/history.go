package valkeystore

import (
	"context"
	"errors"
	"sync"

	"github.com/valkey-io/valkey-go"
)

// Values in the reply of marker.lua that tell whether the server has changed.
const (
	// changeNone: the marker knows the server.
	changeNone = "none"
	// changePossibleLoss: the server may have lost data since the marker was written.
	changePossibleLoss = "forgetful"
)

// recordChangeWorkers bounds the shards in which a change of server is recorded concurrently.
const recordChangeWorkers = 16

// recordServerChange records in a shard's marker which server holds the shard. If that server may
// have lost data, it updates all other shards too, so that their pauses overlap instead of
// following each other.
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

// recordServer records in a shard's marker which server holds the shard. It returns true if the
// server may have lost data and this call was the first to record that.
func (s *Store) recordServer(ctx context.Context, op string, l *layout, shard int) (first bool, err error) {
	a, err := s.run(ctx, call{op: op, script: scripts.note, shard: shard}, l)
	switch {
	case err != nil:
		// The caller's own operation has not run, so its outcome is known.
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

// recordServerInOtherShards calls recordServer for all shards but one. An unreachable shard is left to the
// next client that uses it.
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

// rewriteAOF sends BGREWRITEAOF to the servers after one has restarted. A server that died in
// the middle of a script appends after an unfinished transaction, and its next start would
// drop everything from there on, acknowledged or not. If the user lacks the permission, the
// operator has to do this.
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
