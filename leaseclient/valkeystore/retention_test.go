package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRecordsOfALeaseStayForItsOwnLifetimeAndTheRetryWindow(t *testing.T) {
	t.Parallel()
	r := newRegistryFixture(t, 0)
	request := acquireRequest(testIdentity("a"), "one")
	request.MaxLifetime = time.Hour
	a, err := r.Acquire(t.Context(), request)
	require.NoError(t, err)

	_, err = r.Renew(t.Context(), renewRequest(a.Lease))
	require.NoError(t, err)
	released, err := r.Release(t.Context(), releaseRequest(a.Lease))
	require.NoError(t, err)

	retention := (time.Hour + r.opts.Policy.RetryWindow).Milliseconds()
	for _, kind := range []string{"idem", "rnw", "lid"} {
		keys, err := r.admin.Do(t.Context(), r.admin.B().Keys().Pattern("{"+r.ns+":*}:"+kind+":*").Build()).AsStrSlice()
		require.NoError(t, err)
		require.NotEmpty(t, keys, kind)
		for _, key := range keys {
			end, err := r.admin.Do(t.Context(), r.admin.B().Pexpiretime().Key(key).Build()).AsInt64()
			require.NoError(t, err)
			assert.GreaterOrEqual(t, end, int64(a.Now)+retention, key)
			assert.LessOrEqual(t, end, int64(released.Now)+retention, key)
		}
	}
}
