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
func (s *scripted) interruptsAndRetries(after time.Duration) {
	const digest = "interrupted"
	j := s.addWith("a", func(r *jobs.Request) { r.Digest = digest })
	s.takes(j)
	passes(after)
	j.Requeuing()
	j.Done()
	passes(time.Second)
	s.set(func() {
		for _, report := range s.reports {
			for _, marker := range report.Returned {
				s.notes[marker.Digest] = marker
			}
		}
		require.Equal(s.t, 1, s.notes[digest].Overruns)
	})
	s.takes(s.redelivers(digest))
}

func TestSecondTimeoutRaisesJobFailing(t *testing.T) {
	const slack = 5 * time.Second
	for name, c := range map[string]struct {
		play   func(s *scripted)
		alerts int
	}{
		"not the first timeout":     {func(s *scripted) { s.gets("a"); passes(hold) }, 0},
		"not a retry that finishes": {func(s *scripted) { s.runsAfterTimeouts(1, 2*hold).Done() }, 0},
		"not a retry that a deploy interrupts": {func(s *scripted) {
			j := s.runsAfterTimeouts(1, 2*hold)
			j.Requeuing()
			j.Abandon()
		}, 0},
		"not the first timeout under an inherited limit": {func(s *scripted) {
			s.runsAfterTimeouts(1, 2*hold).Done()
			s.gets("a")
			passes(3 * hold)
		}, 0},
		"not the first timeout after a deploy, under an inherited limit": {func(s *scripted) {
			s.runsAfterTimeouts(1, 2*hold).Done()
			s.interruptsAndRetries(0)
			passes(3 * hold)
		}, 0},
		"after a timeout and a deploy": {func(s *scripted) {
			s.interruptsAndRetries(hold + slack)
			passes(3 * hold)
		}, 1},
		"after a timeout at another sidecar": {func(s *scripted) { s.runsAfterTimeouts(1, 3*hold) }, 1},
		"after a timeout at this sidecar": {func(s *scripted) {
			j := s.gets("a")
			passes(hold + slack)
			require.True(s.t, j.Again())
			passes(slack)
			s.takes(j)
			passes(3 * hold)
		}, 1},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			c.play(s)
			passes(slack + 2*time.Minute)

			raised := s.logs.FilterField(zap.String("alert", jobs.AlertJobFailing))
			assert.Equal(t, c.alerts, raised.Len())
			assert.Equal(t, c.alerts, raised.FilterField(zap.String("target_id", "a")).Len())
		})
	}
}
