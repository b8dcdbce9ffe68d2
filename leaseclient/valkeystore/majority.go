package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/valkey-io/valkey-go"
)

// countNodesEvery is how often a store that requires a majority counts Valkey's nodes.
const countNodesEvery = 2 * time.Second

// majorityReplicas returns how many replicas a primary needs to form a majority of the nodes.
func majorityReplicas(nodes int) int { return nodes / 2 }

// requiredReplicas returns how many replicas must be in sync with the primary.
func (s *Store) requiredReplicas() int {
	return max(s.opts.MinReplicas, majorityReplicas(int(s.nodes.Load())))
}

// countNodes reads the number of Valkey nodes from shard 0, and has that shard record any change.
// It does nothing unless the store requires a majority. The first success starts
// [Store.watchNodes].
func (s *Store) countNodes(ctx context.Context, op string, client valkey.Client) error {
	if !s.requiresMajority {
		return nil
	}
	a, err := s.runWithoutLayout(ctx, op, client, scripts.nodes, 0)
	if err != nil {
		return err
	}
	if a.code != "counted" && a.code != "changed" {
		return errors.New(a.first())
	}
	v := a.reader()
	nodes := v.number()
	if err := v.end(); err != nil {
		return fmt.Errorf("read the number of Valkey nodes: %w", err)
	}
	if s.nodes.Swap(nodes) == 0 {
		s.background(s.watchNodes)
	}
	if a.code == "changed" {
		// A server that refuses this write grants nothing either. The next count tries again.
		_, _ = s.runWithoutLayout(ctx, op, client, scripts.noteNodes, 0)
	}
	return nil
}

// watchNodes counts the nodes periodically until the store is closed. An idle store counts too,
// because a new node must be recorded before a partition hides it. After a failure, the previous
// count remains in effect.
func (s *Store) watchNodes() {
	tick := time.NewTicker(countNodesEvery)
	defer tick.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
		ctx, cancel := context.WithTimeout(s.ctx, s.opts.CallTimeout)
		if client, err := s.connect(ctx); err == nil {
			_ = s.countNodes(ctx, "count nodes", client)
		}
		cancel()
	}
}
