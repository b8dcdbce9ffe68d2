package leases

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
)

func TestReleasesOfManyLeasesArePaced(t *testing.T) {
	virtual(t, func(s *sidecar) {
		const leases = maxReleases + 2
		s.opts.MaxLeases = leases
		var handles []fence.Handle
		for n := range leases {
			h, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: identityOf(fmt.Sprint(n))})
			require.NoError(s.t, err)
			handles = append(handles, h)
		}
		var sent atomic.Int64
		reply := make(chan struct{})
		s.store.onRelease = func(ask func() error) error {
			sent.Add(1)
			<-reply
			return ask()
		}

		for _, h := range handles {
			h.Release(fence.LingerNone)
		}
		synctest.Wait()
		assert.EqualValues(s.t, maxReleases, sent.Load())

		close(reply)
		synctest.Wait()
		assert.Zero(s.t, s.Unreleased())
	})
}
