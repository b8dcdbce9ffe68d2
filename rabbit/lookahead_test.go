package rabbit

import (
	"slices"
	"strconv"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// keepsAsking waits until the sidecar has asked for leases a few more times, so that it has had time to take further jobs.
func (l *testPool) keepsAsking(t *testing.T) {
	t.Helper()
	asked := l.requests()
	leasetest.Eventually(t, "the jobs wait for a while", func() bool { return l.requests() > asked+2 })
}

func TestRuleSetsTheLookAhead(t *testing.T) {
	t.Parallel()
	for _, jobs := range []int{0, 2} {
		eachPrefetchOf(t, strconv.Itoa(jobs)+" ", func(t *testing.T, s *setup, l *testPool, shared bool) {
			s.latest(", look_ahead: " + strconv.Itoa(jobs))
			l.occupy("y", true)
			s.jobs("y", "y", "y", "x")
			s.consumer(1, shared)
			s.queueHas(3-jobs, some)
			l.keepsAsking(t)
			s.queueHas(3-jobs, some)
		}, shortLendWait)
	}
}

// TestNoLookAheadBehindTheWorkersOwnJob: with look_past: 0, a job that crashes the worker takes no more jobs along than the prefetch.
func TestNoLookAheadBehindTheWorkersOwnJob(t *testing.T) {
	t.Parallel()
	eachPrefetch(t, func(t *testing.T, s *setup, _ *testPool, shared bool) {
		s.latest(", look_past: 0")
		s.jobs(slices.Repeat([]string{"x"}, 10)...)
		ch, msgs := s.consumer(2, shared)
		gets(t, msgs, "0")
		s.queueHas(8, 1)
		for range 3 {
			_, err := ch.QueueDeclarePassive(s.queue, false, false, false, false, nil)
			must(t, err)
		}
		s.queueHas(8, 1)
	})
}

func TestFullWorkerRequeuesItsLookAheadJobs(t *testing.T) {
	t.Parallel()
	eachPrefetch(t, func(t *testing.T, s *setup, l *testPool, shared bool) {
		l.occupy("y", true)
		s.jobs("y", "y", "y", "y", "x")
		_, msgs := s.consumer(1, shared)
		gets(t, msgs, "4")
		leasetest.Eventually(t, "at most the broker's prefetch is held beside the job at the worker", func() bool { return s.unacked(5) <= 2 })
	}, shortLendWait)
}

func TestHeldJobsKeepThePrioritiesOfTheirQueue(t *testing.T) {
	t.Parallel()
	s, l := newJobSetup(t, "", amqp091.Table{"x-max-priority": int32(2)})
	l.occupy("y", true)
	l.occupy("z", true)
	s.jobs("y", "y")
	_, msgs := s.consumer(1, false)
	s.queueHas(0, 2)
	for body, message := range []amqp091.Publishing{{Headers: amqp091.Table{"target": "z"}, Priority: 2}, {Headers: amqp091.Table{"target": "x"}}} {
		message.Body = []byte(strconv.Itoa(2 + body))
		must(t, s.direct.PublishWithContext(t.Context(), "", s.queue, false, false, message))
	}
	free := gets(t, msgs, "3")
	l.occupy("y", false)
	l.occupy("z", false)
	must(t, free.Ack(false))
	does(t, msgs, 2, 0, 1)
}
