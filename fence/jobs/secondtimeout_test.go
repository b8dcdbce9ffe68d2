package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs"
)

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
