package valkeystore

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// recordState reads the state of a lease from the key of its evidence. Only a released lease has a row.
func (f *fixture) recordState(t *testing.T, l leaseclient.Lease) string {
	t.Helper()
	fields := f.hash(t, f.shardKey(t, "lid:"+l.LeaseID, l.Identity))
	if fields["row"] != "" {
		return "released"
	}
	return fields["state"]
}

func TestReleasedAPILeaseIsReadFromItsShortRecord(t *testing.T) {
	t.Parallel()
	for name, given := range map[string]struct{ local, renewed bool }{
		"local": {local: true}, "local and renewed": {local: true, renewed: true}, "of an API key": {renewed: true},
	} {
		t.Run(name, func(t *testing.T) {
			f, acquisition := newFixture(t, withRegistry(t)), acquireRequest(testIdentity("jürgen"), "one")
			acquisition.Local = given.local
			f.release(t, f.acquire(t, acquisition.Identity, "earlier").Lease)
			first, err := f.Acquire(t.Context(), acquisition)
			require.NoError(t, err)
			last, renewal, release := first.Lease, renewRequest(first.Lease), releaseRequest(first.Lease)
			if given.renewed {
				renewed, err := f.Renew(t.Context(), renewal)
				require.NoError(t, err)
				last = renewed.Lease
			}
			last.State = leaseclient.StateReleased

			_, err = f.Release(t.Context(), release)
			require.NoError(t, err)

			evidence := f.shardKey(t, "lid:"+last.LeaseID, last.Identity)
			assert.Len(t, f.hash(t, evidence), 3, "the fields of the evidence")
			kept := last.MaxLifetimeMillis + f.opts.Policy.RetryWindow.Milliseconds()
			assert.GreaterOrEqual(t, f.expiryOf(t, evidence), int64(last.RenewedAt)+kept, "the evidence leaves too early")

			found, err := f.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: last.LeaseID, Deadline: soon()})
			require.NoError(t, err)
			assert.Equal(t, last, found.Lease, "the inspection")

			acquired, err := f.Acquire(t.Context(), acquisition)
			require.NoError(t, err)
			assert.Equal(t, first.Lease, acquired.Lease, "the repeated acquisition")
			assert.Equal(t, leaseclient.StateReleased, acquired.Current)

			released, err := f.Release(t.Context(), release)
			require.NoError(t, err)
			assert.Equal(t, last, released.Lease, "the repeated release")

			if given.renewed {
				renewed, err := f.Renew(t.Context(), renewal)
				require.NoError(t, err)
				assert.Equal(t, last, renewed.Lease, "the repeated renewal")
			}
		})
	}
}

func TestReleasedAPILeaseHasAFullRecordBeforeFormat3(t *testing.T) {
	t.Parallel()
	f, id := rawFixture(t), testIdentity("a")
	_, err := f.Init(t.Context(), InitOptions{Shards: 4, Format: 2})
	require.NoError(t, err)
	l := f.acquire(t, id, "one").Lease

	f.release(t, l)

	assert.Len(t, f.hash(t, f.shardKey(t, "lid:"+l.LeaseID, id)), recordFields+1)
}
