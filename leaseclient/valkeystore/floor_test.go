package valkeystore

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRaisedFloorEndsNoLeaseAndNeverFalls(t *testing.T) {
	t.Parallel()
	const floor = 41
	f := newFixture(t)
	known, fresh := testIdentity("known"), testIdentity("fresh")
	held := f.acquireLong(t, known, "a")

	require.NoError(t, f.RaiseFloor(t.Context(), floor))
	require.NoError(t, f.RaiseFloor(t.Context(), 1))
	assert.Error(t, f.RaiseFloor(t.Context(), leaseclient.MaxToken))

	f.release(t, held)
	assert.Equal(t, uint64(floor+1), f.acquire(t, known, "b").Lease.Token)
	assert.Equal(t, uint64(floor+1), f.acquire(t, fresh, "b").Lease.Token)
}
