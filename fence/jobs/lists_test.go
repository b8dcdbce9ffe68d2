package jobs_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// watched records a job, and counts how often the table asks for its permission. Each rule about places does that.
func (s *scriptedSidecar) watched(key string) *atomic.Int64 {
	var looks atomic.Int64
	s.addWith(key, func(r *jobs.Request) {
		r.Digest, r.MayUse = "watched", func(leaseclient.Identity) bool { return looks.Add(1) > 0 }
	})
	advanceTime(2 * tick)
	looks.Store(0)
	return &looks
}

func TestTableDoesNotScanJobsThatOnlyWait(t *testing.T) {
	runScripted(t, "behind other jobs of their target", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		first := s.delivers("1")
		s.delivers("2")
		looks := s.watched("a")

		s.timeToLease(first)
		first.Complete()
		advanceTime(time.Second)

		assert.Zero(t, looks.Load())
	})
	runScripted(t, "behind the targets that have places", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		var last jobs.Job
		for n := range 256 {
			last = s.addWith(fmt.Sprint(n), func(r *jobs.Request) { r.Digest = "1" })
		}
		looks := s.watched("a")

		advanceTime(time.Second)
		assert.Zero(t, looks.Load())

		last.Abandon()
		advanceTime(2 * tick)
		assert.NotZero(t, looks.Load(), "a place is free")
	})
}

func TestCallerIsNotifiedOfEachPositionChange(t *testing.T) {
	runScripted(t, "also of one without a note", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		var moved []string
		s.storeMarker("noted", time.Minute, true, 0)

		for _, digest := range []string{"ahead", "noted", "behind"} {
			s.addWith("a", func(r *jobs.Request) {
				r.Digest, r.Redelivered, r.OnPositionChange = digest, true, func() { moved = append(moved, digest) }
			})
		}
		advanceTime(tick)

		assert.ElementsMatch(t, []string{"ahead", "noted"}, moved)
	})
}

func TestJobWithABusyKeyIsReportedImmediately(t *testing.T) {
	runScripted(t, "before the next check", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.awaits(s.addWith("busy", func(r *jobs.Request) { r.Digest = "1" }))

		s.requireEvents("the job has a place", "0s: waits since 0s")
	})
}

func TestPeriodicWorkForAWaitingJobEnds(t *testing.T) {
	runScripted(t, "when it has not got its lease at once", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.delivers("1")
		assert.Equal(t, 1, s.table.FreshCount())

		advanceTime(tick)

		assert.Zero(t, s.table.FreshCount())
	})
	runScripted(t, "when it has its note", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.storeMarker("1", -time.Minute, true, 0)

		s.redelivers("1")
		advanceTime(0)

		assert.Zero(t, s.table.MarkerPendingCount(identity("a")))
	})
	runScripted(t, "when no note can come any longer", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.redelivers("1")
		advanceTime(leaseclient.TurnLifetime - tick)
		assert.Equal(t, 1, s.table.MarkerPendingCount(identity("a")))

		advanceTime(time.Second)

		assert.Zero(t, s.table.MarkerPendingCount(identity("a")))
	})
}
