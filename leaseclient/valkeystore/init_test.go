package valkeystore

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestRefusedInitCreatesNoMarker protects the next recovery, which believes every marker.
func TestRefusedInitCreatesNoMarker(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	_, err := f.Init(t.Context(), InitOptions{Shards: 8})
	require.ErrorIs(t, err, ErrInitConflict)
	assert.False(t, f.exists(t, f.keys.marker(7)), "the marker of a shard that the namespace does not have")

	f.raw(t, "DEL", f.keys.marker(2))
	_, err = f.Init(t.Context(), InitOptions{Shards: 4})
	require.ErrorIs(t, err, ErrForgotten)
	assert.False(t, f.exists(t, f.keys.marker(2)), "the marker of a shard that has lost its counters")
}

// Replicas that start together all find the namespace absent, and each chooses a generation by the store's time.
func TestSimultaneousInitsCreateOneNamespace(t *testing.T) {
	t.Parallel()
	const rounds, replicas = 25, 6
	for range rounds {
		f := rawFixture(t)
		var inits sync.WaitGroup
		for range replicas {
			replica, err := Open(f.opts)
			require.NoError(t, err)
			inits.Go(func() {
				defer replica.Close()
				_, err := replica.Init(t.Context(), InitOptions{})
				assert.NoError(t, err)
			})
		}
		inits.Wait()

		require.NoError(t, f.Ready(t.Context()))
		generation := f.hash(t, f.keys.marker(0))["generation"]
		for shard := range DefaultShards {
			assert.Equal(t, generation, f.hash(t, f.keys.marker(shard))["generation"], "shard %d", shard)
		}
	}
}
