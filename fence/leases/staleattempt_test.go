package leases

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func TestListenerIsNotifiedOfStaleAttempt(t *testing.T) {
	plain := policy.Decision{}
	for name, c := range map[string]struct {
		story func(s *sidecar)
		heard string
	}{
		"the channel ends": {func(s *sidecar) { s.job(plain).Abandon() }, "job_lost released_under_job"},
		"the job ends with its channel": {func(s *sidecar) {
			s.job(policy.Decision{StaleAttempt: policy.EndsWithChannel}).Abandon()
		}, "job_lost released_under_job"},
		"two jobs share the lease": {func(s *sidecar) {
			first, second := s.job(plain), s.job(plain)
			first.Abandon()
			second.Abandon()
		}, "job_lost released_under_job"},
		"a write still has the lease": {func(s *sidecar) {
			j := s.job(plain)
			s.write("a")
			j.Abandon()
			assert.True(s.t, s.All()[0].Stale)
		}, "job_lost"},
		"a caller releases the lease": {func(s *sidecar) {
			s.Keeper(s.job(plain).Ref().LeaseID).Stop(leaseclient.LossReleased)
		}, "job_lost released_under_job"},
		"the channel ends after a revocation": {func(s *sidecar) {
			j := s.job(plain)
			s.store.end(identityOf("a"), leaseclient.StateRevoked, "operator", true)
			<-j.Lost()
			j.Abandon()
		}, "revoked"},
		"the lease is adopted": {func(s *sidecar) {
			s.job(policy.Decision{MessageLease: policy.MessageLease{LeaseID: s.grant("a").Lease.LeaseID}}).Abandon()
		}, "released_under_job"},
		"the worker has asked for the lease": {func(s *sidecar) {
			s.Keep(s.grant("a"), KeepOptions{})
			s.job(plain).Abandon()
			s.ReleaseAll(s.t.Context())
		}, "released"},
		"the worker rejects": {func(s *sidecar) { s.job(plain).Complete() }, "released"},
		"the channel ends after the acknowledgement": {func(s *sidecar) {
			j := s.job(plain)
			assert.True(s.t, j.ReleaseForAck(s.t.Context()))
			j.Abandon()
		}, "released"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(s *sidecar) {
				c.story(s)
				time.Sleep(time.Second)
				s.requireEvents("acquired " + c.heard)
			})
		})
	}
}

func TestNoJobJoinsTheLeaseOfAStaleAttempt(t *testing.T) {
	virtual(t, func(s *sidecar) {
		first := s.job(policy.Decision{})
		s.job(policy.Decision{})
		first.Abandon()

		_, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: identityOf("a"), Shared: true, NoWait: true})

		assert.Equal(s.t, leaseclient.CodeConflict, leaseclient.CodeOf(err))
	})
}
