package rabbit

import (
	"slices"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

// stallsAt waits until the test's queue is stalled by a limit with a number of waiting jobs.
func (s *setup) stallsAt(code dispatch.LimitCode, value int64, waiting int) (stall Stall) {
	s.t.Helper()
	leasetest.Eventually(s.t, "a stall at "+string(code), func() bool {
		all := s.server.Stalls()
		if len(all) != 1 {
			return false
		}
		stall = all[0]
		return stall.Limit == dispatch.Limit{Code: code, Value: value} && stall.Waiting == waiting
	})
	return stall
}

func TestStallNamesItsKeyAndEndsWithIt(t *testing.T) {
	t.Parallel()
	eachPrefetch(t, func(t *testing.T, s *setup, l *testPool, shared bool) {
		s.latest(", look_ahead: 2")
		l.occupy("y", true)
		l.occupy("z", true)
		s.jobs("z", "y", "y", "x")
		_, msgs := s.consumer(1, shared)

		stall := s.stallsAt(dispatch.LimitLookPast, 0, 3)
		assert.Equal(t, []string{"/", s.queue, "y"}, []string{stall.VHost, stall.Queue, stall.Key.TargetID})

		l.occupy("y", false)
		gets(t, msgs, "1")
		leasetest.Eventually(t, "a full worker is not stalled", func() bool { return len(s.server.Stalls()) == 0 })
	})
}

func TestSingleActiveConsumerStallsBehindABacklog(t *testing.T) {
	t.Parallel()
	arguments := amqp091.Table{"x-single-active-consumer": true}
	s, _ := newJobSetup(t, "", arguments)
	s.jobs(append(slices.Repeat([]string{"y"}, 40), "x")...)
	_, ch := s.worker()
	_, err := ch.QueueDeclare(s.queue, true, false, false, false, arguments)
	must(t, err)
	must(t, ch.Qos(4, 0, false))
	msgs := consumes(t, ch, s.queue)
	first := gets(t, msgs, "0")
	before := s.stallsAt(dispatch.LimitSingleConsumer, 4, 3).Since

	must(t, first.Ack(false))
	gets(t, msgs, "1")
	leasetest.Eventually(t, "a job that starts advances the time", func() bool {
		return s.stallsAt(dispatch.LimitSingleConsumer, 4, 3).Since.After(before)
	})
}
