package rabbit

import (
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestJobOfABusyKeyIsNotDropped has a queue that drops a message when it comes back five times, and
// a target that is busy for longer than that.
func TestJobOfABusyKeyIsNotDropped(t *testing.T) {
	t.Parallel()
	const enough = 15 // so often the sidecar tries to acquire the lease, and could put the message back
	prepare := func(t *testing.T) (*setup, *testPool, *amqp091.Channel) {
		s, l := newPoolSetup(t, "requeue", func(o *Options) { o.LendWait, o.LendReturns = 20*time.Millisecond, 2 })
		_, err := s.direct.QueueDelete(s.queue, false, false, false)
		require.NoError(t, err)
		_, err = s.direct.QueueDeclare(s.queue, true, false, false, false, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(4)})
		require.NoError(t, err)
		s.jobs("y")
		l.occupy("y", true)
		_, ch := s.worker()
		return s, l, ch
	}
	t.Run("consumer", func(t *testing.T) {
		t.Parallel()
		s, l, ch := prepare(t)
		msgs := consumes(t, ch, s.queue)
		leasetest.Eventually(t, "the lease is asked for again and again", func() bool { return l.requests() > enough })
		l.occupy("y", false)
		require.NoError(t, (<-msgs).Ack(false))
		leasetest.Eventually(t, "the job is done", func() bool { return l.inUse() == 0 })
	})
	t.Run("get", func(t *testing.T) {
		t.Parallel()
		s, l, ch := prepare(t)
		leasetest.Eventually(t, "the lease is asked for again and again", func() bool {
			if _, ok, err := ch.Get(s.queue, false); ok || err != nil {
				t.Fatalf("a job of a busy target: %v %v", ok, err)
			}
			return l.requests() > enough
		})
		l.occupy("y", false)
		leasetest.Eventually(t, "the job is there", func() bool {
			d, ok, err := ch.Get(s.queue, false)
			require.NoError(t, err)
			if ok {
				err = d.Ack(false)
			}
			return ok && err == nil
		})
		leasetest.Eventually(t, "the job is done", func() bool { return l.inUse() == 0 })
	})
}
