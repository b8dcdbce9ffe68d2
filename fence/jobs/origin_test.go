package jobs_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
)

// getsResult hands out a job of the target a with an origin.
func (s *sidecar) getsResult(queue string, origin fence.JobOrigin) jobs.Job {
	s.t.Helper()
	r := s.request("a")
	r.Queue, r.Origin = queue, &origin
	j := s.table.Add(r)
	require.NoError(s.t, j.Await(s.t.Context()))
	require.True(s.t, j.Deliver())
	return j
}

func TestOnlyAttemptsOfOneMessageCountAsSuperseded(t *testing.T) {
	run(t, "alerts", byIdentity, func(s *sidecar) {
		supersede := func(message string) {
			j := s.getsResult("results", fence.JobOrigin{Origin: fence.Origin{LockKey: "lock", Token: 5}, CommitID: message})
			s.table.WriteSuperseded(j.Ref(), "")
			s.table.WriteSuperseded(j.Ref(), "")
			j.Complete()
		}

		for n := range 10 {
			supersede(fmt.Sprint("commit_", n))
			supersede("")
		}
		supersede("commit_0")
		supersede("commit_0")
		assert.Empty(s.t, s.alerts)

		supersede("commit_0")
		supersede("commit_0")
		assert.Equal(s.t, []string{jobs.AlertSuperseded}, s.alerts)

		time.Sleep(time.Minute)
		supersede("commit_0")
		assert.Len(s.t, s.alerts, 2, "the alert goes on while the job comes back")
		assert.Len(s.t, s.table.OriginAlerts(), 1)
	})
}

func TestStatusKeepsTheLatestAlertsAboutOrigins(t *testing.T) {
	run(t, "queues", byIdentity, func(s *sidecar) {
		for n := range 25 {
			j := s.getsResult(fmt.Sprint("results-", n), fence.JobOrigin{MissingReason: fence.NoOriginOwnLock})
			s.table.OriginOf(j.Ref(), "")
			j.Complete()
		}

		shown := s.table.OriginAlerts()
		assert.Len(s.t, s.alerts, 25)
		require.Len(s.t, shown, 20)
		assert.Equal(s.t, "results-24", shown[0].Queue)
	})
}
