package jobs_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
)

func TestRefusedWriteOfAJobWithoutALeaseIsALostResult(t *testing.T) {
	const acknowledged, requeued = true, false
	lostResult := []string{jobs.AlertLostResult}
	refusal := fence.FailedWrite{Fault: fence.LeaseRefused, Identity: identity("a"), Key: "k", Cause: "no lease"}
	repeat := func(s *scripted, key string) {
		s.table.WriteAccepted(func() fence.AcceptedWrite { return fence.AcceptedWrite{Key: key} })
	}

	runScripted(t, "once for all jobs that may have made it", byIdentity, func(t *testing.T, s *scripted) {
		first, second := s.table.AddUnleased("nightly"), s.table.AddUnleased("nightly")
		s.table.WriteFailed(refusal)
		require.Empty(t, s.alerts, "while the jobs run")

		first(acknowledged)
		second(acknowledged)

		require.Equal(t, lostResult, s.alerts)
		assert.Equal(t, "nightly", s.table.LostResults()[0].Queue)
	})
	runScripted(t, "after the acknowledgement", byIdentity, func(t *testing.T, s *scripted) {
		s.table.AddUnleased("nightly")(acknowledged)

		s.table.WriteFailed(refusal)

		assert.Equal(t, lostResult, s.alerts)
	})
	runScripted(t, "after more refusals than are kept", byIdentity, func(t *testing.T, s *scripted) {
		const refusals = 100
		end := s.table.AddUnleased("nightly")
		for n := range refusals {
			s.table.WriteFailed(fence.FailedWrite{Key: fmt.Sprint(n)})
		}
		for n := range refusals - 1 {
			repeat(s, fmt.Sprint(n))
		}

		end(acknowledged)

		assert.Equal(t, lostResult, s.alerts)
	})
	runScripted(t, "not if the job comes back", byIdentity, func(t *testing.T, s *scripted) {
		end := s.table.AddUnleased("nightly")
		s.table.WriteFailed(refusal)

		end(requeued)
		end(acknowledged)

		assert.Empty(t, s.alerts)
	})
	runScripted(t, "not if it is repeated, or is a leased job's or a server's failure", byIdentity, func(t *testing.T, s *scripted) {
		end := s.table.AddUnleased("nightly")
		s.table.WriteFailed(refusal)
		repeat(s, refusal.Key)
		s.table.WriteFailed(fence.FailedWrite{Fault: fence.ServerDown, Key: "other"})
		s.gets("b")
		s.table.WriteFailed(fence.FailedWrite{Identity: identity("b"), Key: "other"})

		end(acknowledged)

		assert.Empty(t, s.alerts)
	})
}
