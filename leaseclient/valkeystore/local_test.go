package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func localRequest(key string) leaseclient.AcquireRequest {
	r := acquireRequest(testIdentity(key), "one")
	r.Local = true
	return r
}

func (r *registryFixture) granted(t *testing.T, request leaseclient.AcquireRequest) leaseclient.Lease {
	t.Helper()
	a, err := r.Acquire(t.Context(), request)
	require.NoError(t, err)
	return a.Lease
}

func (r *registryFixture) renewal(t *testing.T, l leaseclient.Lease) error {
	_, err := r.Renew(t.Context(), renewRequest(l))
	return err
}

// releaseReachesRegistry releases a lease, and reports whether the registry learns of that.
func (r *registryFixture) releaseReachesRegistry(t *testing.T, l leaseclient.Lease) bool {
	t.Helper()
	r.release(t, l)
	require.NoError(t, r.FinishReleases(t.Context()))
	known, err := r.registry.Lookup(t.Context(), l.Identity)
	require.NoError(t, err)
	return known.RevokedThrough == l.Token
}

func (r *registryFixture) requireAwaitingHolder(t *testing.T, l leaseclient.Lease) {
	t.Helper()
	leasetest.Eventually(t, "the write waits for the holder in vain", func() bool {
		request := beginRequest(l, commit(leaseclient.NewID("c")))
		request.Deadline = time.Now().Add(300 * time.Millisecond)
		_, err := r.Begin(t.Context(), request)
		var refusal *leaseclient.Error
		require.ErrorAs(t, err, &refusal)
		return refusal.Detail == errAwaitingHolderRenewal.Error()
	})
}

func TestReleasedLocalLeaseStaysInvalidWithoutTheRegistry(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	other, request := r.newClient(t), localRequest("a")
	l := r.granted(t, request)
	require.NoError(t, r.renewal(t, l))
	require.NoError(t, other.write(t, l))
	restore := r.backup(t)

	assert.False(t, r.releaseReachesRegistry(t, l))
	restore()
	restart()

	for _, process := range []*registryFixture{other, r} {
		require.Equal(t, l.LeaseID, process.granted(t, request).LeaseID, "a repeated acquisition")
		wantCode(t, process.renewal(t, l), leaseclient.CodeLost)
	}
	wantCode(t, r.write(t, l), leaseclient.CodeLost)
	other.requireAwaitingHolder(t, l)
}

func TestLocalLeaseServesOthersAfterARestartOnceItsHolderRenews(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	other, l := r.newClient(t), r.granted(t, localRequest("a"))

	restart()
	require.NoError(t, r.write(t, l))
	other.requireAwaitingHolder(t, l)

	require.NoError(t, r.renewal(t, l))
	assert.NoError(t, other.write(t, l))
	assert.True(t, r.releaseReachesRegistry(t, l))
}

func TestLocalLeaseThatAnotherProcessRenewsBecomesOrdinary(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	other := r.newClient(t)
	released, resumed := r.granted(t, localRequest("a")), r.granted(t, localRequest("b"))

	require.NoError(t, other.renewal(t, released))
	assert.True(t, r.releaseReachesRegistry(t, released))

	require.NoError(t, other.renewal(t, resumed))
	restart()
	assert.NoError(t, other.renewal(t, resumed))
	assert.NoError(t, other.write(t, resumed))
}

func TestLocalLeaseReleaseReachesTheRegistryInFormat2(t *testing.T) {
	t.Parallel()
	r := newRegistryFixture(t, 2)

	assert.True(t, r.releaseReachesRegistry(t, r.granted(t, localRequest("a"))))
}

func TestLookupOfAnEarlierReleaseLeavesALeaseLocal(t *testing.T) {
	t.Parallel()
	r, _ := restartable(t, 0)
	l := r.granted(t, localRequest("a"))
	question := releaseRequest(l)
	question.Repeated = true

	_, err := r.Release(t.Context(), question)

	wantCode(t, err, leaseclient.CodeNotFound)
	assert.False(t, r.releaseReachesRegistry(t, l))
}
