package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs"
)

// interruptsAndRetries requeues a new job after some time, and delivers it again with the requeue
// marker that the table has reported.
func (s *scriptedSidecar) interruptsAndRetries(after time.Duration) {
	const digest = "interrupted"
	j := s.addWith("a", func(r *jobs.Request) { r.Digest = digest })
	s.timeToLease(j)
	advanceTime(after)
	j.RecordRequeue()
	j.Complete()
	advanceTime(time.Second)
	s.set(func() {
		for _, report := range s.reports {
			for _, marker := range report.Returned {
				s.notes[marker.Digest] = marker
			}
		}
		require.Equal(s.t, 1, s.notes[digest].Overruns)
	})
	s.timeToLease(s.redelivers(digest))
}

func TestSecondTimeoutRaisesJobFailing(t *testing.T) {
	const slack = 5 * time.Second
	for name, c := range map[string]struct {
		play   func(s *scriptedSidecar)
		alerts int
	}{
		"not the first timeout":     {func(s *scriptedSidecar) { s.deliver("a"); advanceTime(hold) }, 0},
		"not a retry that finishes": {func(s *scriptedSidecar) { s.runsAfterTimeouts(1, 2*hold).Complete() }, 0},
		"not a retry that a deploy interrupts": {func(s *scriptedSidecar) {
			j := s.runsAfterTimeouts(1, 2*hold)
			j.RecordRequeue()
			j.Abandon()
		}, 0},
		"not the first timeout under an inherited limit": {func(s *scriptedSidecar) {
			s.runsAfterTimeouts(1, 2*hold).Complete()
			s.deliver("a")
			advanceTime(3 * hold)
		}, 0},
		"not the first timeout after a deploy, under an inherited limit": {func(s *scriptedSidecar) {
			s.runsAfterTimeouts(1, 2*hold).Complete()
			s.interruptsAndRetries(0)
			advanceTime(3 * hold)
		}, 0},
		"after a timeout and a deploy": {func(s *scriptedSidecar) {
			s.interruptsAndRetries(hold + slack)
			advanceTime(3 * hold)
		}, 1},
		"after a timeout at another sidecar": {func(s *scriptedSidecar) { s.runsAfterTimeouts(1, 3*hold) }, 1},
		"after a timeout at this sidecar": {func(s *scriptedSidecar) {
			j := s.deliver("a")
			advanceTime(hold + slack)
			require.True(s.t, j.ScheduleRetry())
			advanceTime(slack)
			s.timeToLease(j)
			advanceTime(3 * hold)
		}, 1},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			c.play(s)
			advanceTime(slack + 2*time.Minute)

			raised := s.logs.FilterField(zap.String("alert", jobs.AlertJobFailing))
			assert.Equal(t, c.alerts, raised.Len())
			assert.Equal(t, c.alerts, raised.FilterField(zap.String("target_id", "a")).Len())
		})
	}
}
