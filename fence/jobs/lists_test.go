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
func (s *scripted) watched(target string) *atomic.Int64 {
	var looks atomic.Int64
	s.addWith(target, func(r *jobs.Request) {
		r.Digest, r.May = "watched", func(leaseclient.Identity) bool { return looks.Add(1) > 0 }
	})
	passes(2 * tick)
	looks.Store(0)
	return &looks
}

func TestTableDoesNotLookAtJobsThatOnlyWait(t *testing.T) {
	runScripted(t, "behind other jobs of their target", byIdentity, func(t *testing.T, s *scripted) {
		first := s.delivers("1")
		s.delivers("2")
		looks := s.watched("a")

		s.takes(first)
		first.Done()
		passes(time.Second)

		assert.Zero(t, looks.Load())
	})
	runScripted(t, "behind the targets that have places", byIdentity, func(t *testing.T, s *scripted) {
		var last jobs.Job
		for n := range 256 {
			last = s.addWith(fmt.Sprint(n), func(r *jobs.Request) { r.Digest = "1" })
		}
		looks := s.watched("a")

		passes(time.Second)
		assert.Zero(t, looks.Load())

		last.Abandon()
		passes(2 * tick)
		assert.NotZero(t, looks.Load(), "a place is free")
	})
}

func TestCallerHearsOfEachJobThatMoves(t *testing.T) {
	runScripted(t, "also of one without a note", byIdentity, func(t *testing.T, s *scripted) {
		var moved []string
		s.note("noted", time.Minute, true, 0)

		for _, digest := range []string{"ahead", "noted", "behind"} {
			s.addWith("a", func(r *jobs.Request) {
				r.Digest, r.Redelivered, r.Moved = digest, true, func() { moved = append(moved, digest) }
			})
		}
		passes(tick)

		assert.ElementsMatch(t, []string{"ahead", "noted"}, moved)
	})
}

func TestStoreHearsAtOnceOfAJobWhoseTargetIsBusy(t *testing.T) {
	runScripted(t, "before the next check", byIdentity, func(t *testing.T, s *scripted) {
		s.awaits(s.addWith("busy", func(r *jobs.Request) { r.Digest = "1" }))

		s.requireEvents("the job has a place", "0s: waits since 0s")
	})
}

func TestPeriodicWorkForAWaitingJobEnds(t *testing.T) {
	runScripted(t, "when it has not got its lease at once", byIdentity, func(t *testing.T, s *scripted) {
		s.delivers("1")
		assert.Equal(t, 1, s.table.Fresh())

		passes(tick)

		assert.Zero(t, s.table.Fresh())
	})
	runScripted(t, "when it has its note", byIdentity, func(t *testing.T, s *scripted) {
		s.note("1", -time.Minute, true, 0)

		s.redelivers("1")
		passes(0)

		assert.Zero(t, s.table.Unnoted(identity("a")))
	})
	runScripted(t, "when no note can come any longer", byIdentity, func(t *testing.T, s *scripted) {
		s.redelivers("1")
		passes(leaseclient.TurnLifetime - tick)
		assert.Equal(t, 1, s.table.Unnoted(identity("a")))

		passes(time.Second)

		assert.Zero(t, s.table.Unnoted(identity("a")))
	})
}
