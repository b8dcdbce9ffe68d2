package jobs_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// heldElsewhere is a pool that shows another holder of the target "a".
type heldElsewhere struct{ *scriptedSidecar }

func (heldElsewhere) HasHolder(_ context.Context, id leaseclient.Identity) bool {
	return id.TargetID == "a"
}

// countsHolders has somebody else hold the target "a", and counts the calls of OnKeyBusy.
func (s *scriptedSidecar) countsHolders() *atomic.Int64 {
	var calls atomic.Int64
	s.opts.Pool, s.opts.OnKeyBusy = heldElsewhere{s}, func(leaseclient.Identity) { calls.Add(1) }
	s.crash()
	return &calls
}

func TestHolderIsReportedWhileItsJobWaitsForAFullWorker(t *testing.T) {
	runScripted(t, "whose prefetch is used up", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		calls := s.countsHolders()
		s.delivers("1")
		s.addWith("free", func(r *jobs.Request) { r.Digest = "1" })

		advanceTime(7 * time.Second)

		assert.EqualValues(t, 3, calls.Load())
	})
	runScripted(t, "that takes one target at a time", atWorker, func(t *testing.T, s *scriptedSidecar) {
		calls := s.countsHolders()
		s.deliver("b")
		s.awaits(s.delivers("1"))

		advanceTime(7 * time.Second)

		assert.EqualValues(t, 3, calls.Load())
	})
}

func TestWaitForAKeyCountsFromTheArrivalOfItsOldestJob(t *testing.T) {
	runScripted(t, "until the job leaves", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		first := s.delivers("1")
		advanceTime(10 * time.Second)
		second := s.delivers("2")
		advanceTime(time.Second)
		assert.Equal(t, 11*time.Second, s.table.OldestWait(identity("a")))

		first.Abandon()
		assert.Equal(t, time.Second, s.table.OldestWait(identity("a")))

		second.Abandon()
		assert.Zero(t, s.table.OldestWait(identity("a")))
	})
	runScripted(t, "but not behind the worker's own job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		own := s.deliver("a")
		s.delivers("1")
		advanceTime(10 * time.Second)
		assert.Zero(t, s.table.OldestWait(identity("a")))

		own.Complete()
		advanceTime(time.Second)

		assert.Equal(t, time.Second, s.table.OldestWait(identity("a")))
	})
}
