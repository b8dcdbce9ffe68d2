package recovery_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
)

func (n *namespace) marker(shard int) string { return fmt.Sprintf("{%s:s%d}:marker", n.name, shard) }

// keys returns all keys of the namespace.
func (n *namespace) keys() []string {
	n.t.Helper()
	keys, err := n.admin.Do(n.t.Context(), n.admin.B().Keys().Pattern("{"+n.name+":*").Build()).AsStrSlice()
	require.NoError(n.t, err)
	return keys
}

func (n *namespace) flush() { n.do(append([]string{"DEL"}, n.keys()...)...) }

func noStamps(context.Context, func(recovery.Stamp) error) error { return nil }

// TestRepeatedRecoveryReachesTheSameVerdict interrupts a recovery at each of its requests to the lease store.
func TestRepeatedRecoveryReachesTheSameVerdict(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		lose       func(n *namespace)
		noRegistry bool
		options    recovery.Options
		epoch      uint64
		refusal    error
	}{
		"nothing is lost":      {lose: func(*namespace) {}},
		"the next epoch":       {lose: func(*namespace) {}, options: recovery.Options{NextEpoch: true}, epoch: 1},
		"a counter is behind":  {lose: func(n *namespace) { n.do("DEL", n.key("fence", "a")) }, epoch: 1},
		"the first marker":     {lose: func(n *namespace) { n.do("DEL", n.marker(0)) }, epoch: 1},
		"the last marker":      {lose: func(n *namespace) { n.do("HDEL", n.marker(shards-1), "epoch") }, epoch: 1},
		"everything":           {lose: (*namespace).flush, epoch: 1},
		"there is no registry": {lose: func(*namespace) {}, noRegistry: true, epoch: 1},
		"an epoch is named":    {lose: (*namespace).flush, noRegistry: true, options: recovery.Options{Epoch: 9}, epoch: 9},
		"there is no proof":    {lose: (*namespace).flush, noRegistry: true, refusal: recovery.ErrUsedTokensUnknown},
		"documents are no proof": {
			lose: (*namespace).flush, noRegistry: true, options: recovery.Options{Documents: noStamps}, refusal: recovery.ErrUsedTokensUnknown,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for step, reached := 1, true; reached; step++ {
				reached = false // also if the step is not run, as after a failure under -failfast
				// The server runs a request whose reply is lost, so this covers an interruption before the next request.
				t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
					n, o := newNamespace(t), tc.options
					n.acquire("a")
					tc.lose(n)
					// The command asks for more shards than this namespace has, unless no marker is left.
					if o.Store, o.Shards = n.store, 2*shards; len(n.keys()) == 0 {
						o.Shards = shards
					}
					if !tc.noRegistry {
						o.Registry = n.registry
					}
					n.valkey.FailAt(step, true)
					report, err := recovery.Run(t.Context(), o)
					reached = n.valkey.Failed()
					n.valkey.FailAt(0, false)
					states, unread := n.store.Survey(t.Context(), shards)
					require.NoError(t, unread)
					if finished := report.Generation != "" && states[0].State == "ready"; err != nil && !finished {
						report, err = recovery.Run(t.Context(), o)
						require.ErrorIs(t, err, tc.refusal, "the second run")
					}
					assert.Equal(t, tc.epoch, report.Epoch, "the epoch, for %v", report.Why)
				})
			}
		})
	}
}

func TestRecoveryWithoutTokenSourceChangesNothing(t *testing.T) {
	t.Parallel()
	n := newNamespace(t)
	n.acquire("a")
	n.flush()
	n.couch.SetDown(true)
	for _, registry := range []leaseclient.Registry{nil, n.registry, newNamespace(t).registry} {
		_, err := recovery.Run(t.Context(), recovery.Options{Store: n.store, Registry: registry, Shards: shards})
		require.ErrorIs(t, err, recovery.ErrUsedTokensUnknown)
		assert.Empty(t, n.keys())
	}
}

// TestMarkersFromEarlierReleaseAreNotATokenSource has the markers that a refusal of v0.4.0 leaves.
func TestMarkersFromEarlierReleaseAreNotATokenSource(t *testing.T) {
	t.Parallel()
	n := newNamespace(t)
	n.flush()
	_, err := n.store.StartRecovery(t.Context(), shards, 0)
	require.NoError(t, err)
	for shard := range shards {
		n.do("HSET", n.marker(shard), "why", "")
	}
	_, err = recovery.Run(t.Context(), recovery.Options{Store: n.store})
	require.ErrorIs(t, err, recovery.ErrUsedTokensUnknown)
}
