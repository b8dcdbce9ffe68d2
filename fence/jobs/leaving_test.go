package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestStoreKnowsThePlacesOfAConsumerBeforeItIsCancelled(t *testing.T) {
	inHandFrom := func(s *scripted, target string, channel uint64, queue string) {
		s.takes(s.addWith(target, func(r *jobs.Request) { r.Digest, r.Channel, r.Queue = "1", channel, queue }))
	}

	runScripted(t, "also of its job in hand", byIdentity, func(t *testing.T, s *scripted) {
		inHandFrom(s, "a", 1, "jobs")
		s.set(func() { s.slow = tick / 5 })

		s.table.KeepPlaces(t.Context(), 1, "jobs")

		assert.GreaterOrEqual(t, time.Since(s.start), tick/5, "the wait for the store's reply")
		s.requireEvents("the job keeps its place", "0s: waits since 0s")
	})
	runScripted(t, "but not of other consumers", byIdentity, func(t *testing.T, s *scripted) {
		inHandFrom(s, "a", 2, "jobs")
		inHandFrom(s, "b", 1, "more")

		s.table.KeepPlaces(t.Context(), 1, "jobs")

		s.requireEvents("no job needs a place")
	})
}
