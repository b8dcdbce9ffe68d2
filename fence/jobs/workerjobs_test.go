package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestJobWithoutALeaseCountsBeyondItsEnd(t *testing.T) {
	runScripted(t, "for 10 s", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		const acknowledged = true
		counts := func() bool { return s.table.WorkerJobs(identity("a")).Unleased }
		assert.False(t, counts(), "before the job")

		end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "nightly"})
		advanceTime(time.Minute)
		assert.True(t, counts(), "while the job runs")

		end(acknowledged)
		advanceTime(10 * time.Second)
		assert.True(t, counts(), "10 s after its end")

		advanceTime(time.Second)
		assert.False(t, counts(), "11 s after its end")
	})
}
