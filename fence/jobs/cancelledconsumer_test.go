package jobs_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestStoreKnowsThePositionsOfAConsumerBeforeItIsCancelled(t *testing.T) {
	inHandFrom := func(s *scriptedSidecar, key string, channel uint64, queue string) {
		s.timeToLease(s.addWith(key, func(r *jobs.Request) { r.Digest, r.Channel, r.Queue = "1", channel, queue }))
	}

	runScripted(t, "also of its job at the worker", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		inHandFrom(s, "a", 1, "jobs")
		s.set(func() { s.slow = tick / 5 })

		s.table.RetainPositions(t.Context(), 1, "jobs")

		assert.GreaterOrEqual(t, time.Since(s.start), tick/5, "the wait for the store's reply")
		s.requireEvents("the job keeps its place", "0s: waits since 0s")
	})
	runScripted(t, "but not of other consumers", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		inHandFrom(s, "a", 2, "jobs")
		inHandFrom(s, "b", 1, "more")

		s.table.RetainPositions(t.Context(), 1, "jobs")

		s.requireEvents("no job needs a place")
	})
}

func TestStaleAttemptOfACancelledConsumerKeepsItsPosition(t *testing.T) {
	loses := func(s *scriptedSidecar) jobs.Job {
		j := s.addWith("a", func(r *jobs.Request) { r.Digest, r.Channel, r.Queue = "1", 1, "jobs" })
		s.timeToLease(j)
		s.table.RetainPositions(s.t.Context(), 1, "jobs")
		s.ReleaseOnTimeout(j.Ref().LeaseID)
		advanceTime(2 * tick)
		return j
	}
	hasPlace := func(s *scriptedSidecar) bool {
		reports := s.reported()
		return len(reports) == 0 || !reports[len(reports)-1].Turn.Since.IsZero()
	}

	runScripted(t, "one report replaces the place with the note", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := loses(s)
		assert.True(t, hasPlace(s), "before the requeue")

		j.RecordRequeue()

		s.requireEvents("the target is never free for a later job", fmt.Sprintf("%v: no place, returns 1 of 0s", time.Since(s.start)))
	})
	runScripted(t, "but not for ever", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		loses(s)

		advanceTime(5 * time.Second)

		assert.False(t, hasPlace(s))
	})
}
