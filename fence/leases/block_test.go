package leases

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func TestGateRefusesABlockedLeaseAlthoughTheStoreAcceptsIt(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		keeper := s.keeps("own")
		ref := keeper.Ref()
		begin := func() error {
			_, err := s.Gate(failingGate{}).Begin(t.Context(), ref, nil)
			return err
		}
		assert.False(t, s.BlockIfLost(leaseclient.Ref{LeaseID: "unknown"}), "a lease of another process")
		assert.False(t, s.BlockIfLost(ref), "a lease that is held")
		assert.NoError(t, begin())

		s.Keeper(ref.LeaseID).Stop(leaseclient.LossBackendUnavailable)

		assert.True(t, s.BlockIfLost(ref), "a lease that is lost")
		refusal := fence.ResultOf(begin())
		assert.Equal(t, leaseclient.CodeLost, refusal.Code)
		assert.Equal(t, ref, refusal.Ref)
	})
}

func TestLeaseHasEndedOnceTheStoreRefusesIt(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		ref := s.job(policy.Decision{}).Ref()
		assert.False(t, s.Ended(ref.LeaseID))

		_, _ = s.Gate(failingGate{err: fence.LeaseLostError(ref)}).Begin(t.Context(), ref, nil)

		assert.True(t, s.Ended(ref.LeaseID))
		assert.NoError(t, s.Current(ref), "the keeper has not noticed")
	})
}
