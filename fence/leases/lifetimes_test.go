package leases

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// countsJobLeft is a listener that counts the questions for a job's remaining time.
type countsJobLeft struct {
	*sidecar
	calls atomic.Int64
}

func (l *countsJobLeft) JobLeft(ref leaseclient.Ref) (left, whole time.Duration) {
	l.calls.Add(1)
	return l.sidecar.JobLeft(ref)
}

func TestLeaseOfAJobIsNotCheckedUntilItsWarningCanBeDue(t *testing.T) {
	virtual(t, func(s *sidecar) {
		listener := &countsJobLeft{sidecar: s}
		s.listener = listener
		s.job(policy.Decision{Identity: identityOf("a"), OnePerKey: true})

		s.requireLeaseAfter(hold-s.opts.ExpiryWarning-time.Second, "a", "1 active")
		assert.LessOrEqual(s.t, listener.calls.Load(), int64(1))
		s.requireEvents("acquired")

		s.requireLeaseAfter(time.Second+lifetimeCheckInterval, "a", "1 active")
		s.requireEvents("acquired expiring")
	})
}
