package operations

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestRefusalSaysWhyTheLeaseIsNotHeld(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	w.QueueJobs("acknowledged", "revoked")
	s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=60s")
	s.WaitReady()
	jobs, err := s.Worker().Channel.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, harness.Receive(t, "the first job", jobs).Ack(false))
	harness.Receive(t, "the second job", jobs)
	w.WaitForRelease("acknowledged")
	w.InvalidateLease(harness.Identity(t, "revoked"), leaseclient.StateRevoked)
	for target, cause := range map[string]string{
		"acknowledged": "ended before this write: the worker had acknowledged or rejected it",
		"revoked":      "an operator has revoked the lease",
		"never":        "has neither received a job for that key",
	} {
		leasetest.Eventually(t, "the refusal for the target "+target+" says: "+cause, func() bool {
			a, err := s.Put(target, `{"target":"`+target+`"}`)
			reason, _ := a.JSON()["reason"].(string)
			return err == nil && strings.HasPrefix(reason, "lease_lost: ") && strings.Contains(reason, cause)
		})
	}
}
