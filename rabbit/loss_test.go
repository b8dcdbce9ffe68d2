package rabbit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestFinishedJobWakesConnectionsOnlyDuringAnAlarm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, _ := unconfirmed()
		s, c := w.l.server, &conn{}
		w.clock, s.conns = time.Now(), map[*conn]struct{}{c: {}}

		s.JobFinished(fencetest.Ref("x", 1))
		assert.Empty(t, c.losses.take())

		w.l.onBlocked(true)
		s.JobFinished(fencetest.Ref("x", 2))
		assert.Len(t, c.losses.take(), 1)
	})
}

func TestStaleAttemptIsRequeuedHoweverManyLeasesAreLost(t *testing.T) {
	t.Parallel()
	s, pool := newPoolSetup(t, "hold")
	s.latest("")
	s.jobs("x")
	_, ch := s.worker()
	s.polls(ch)
	resume := s.pausesLoop()

	for n := range uint64(2 * maxLosses) {
		s.server.LeaseLost(fencetest.Ref("other", n), false)
	}
	pool.lose(s.server, pool.leases.Refs[0])
	resume()

	leasetest.Eventually(t, "the job is back in its queue", func() bool {
		q, err := s.direct.QueueDeclarePassive(s.queue, true, false, false, false, nil)
		return err == nil && q.Messages == 1
	})
}

// pausesLoop keeps the loop of the only connection from handling events, until the returned function is called.
func (s *setup) pausesLoop() (resume func()) {
	paused, free := make(chan struct{}), make(chan struct{})
	s.server.notify(func(*loop) {
		close(paused)
		<-free
	})
	<-paused
	return func() { close(free) }
}

func TestLossesWithoutADeliveryAreBounded(t *testing.T) {
	t.Parallel()
	w, _ := unconfirmed()

	for n := range uint64(2 * maxLosses) {
		w.l.onLeaseLost(leaseLoss{ref: fencetest.Ref("other", n)})
	}

	assert.Len(t, w.l.losses, maxLosses)
}
