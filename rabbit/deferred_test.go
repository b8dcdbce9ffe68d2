package rabbit

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	usualReturns = 2
	riskyReturns = 2 * usualReturns
)

// newDeferredSetup returns a quorum queue whose only job, "0", has come back so many times. Its target y is busy.
func newDeferredSetup(t *testing.T, returns int, mod ...func(*Options)) (*setup, *testPool) {
	t.Helper()
	s, l := newJobSetup(t, "", amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 20}, mod...)
	l.occupy("y", true)
	s.jobs("y")
	for range returns {
		must(t, s.polls(s.direct).Reject(true))
	}
	s.queueHas(1, 0)
	return s, l
}

// polls calls basic.get until it returns a message. The sidecar says "empty" if the job has no lease after LendWait.
func (s *setup) polls(ch *amqp091.Channel) (d amqp091.Delivery) {
	s.t.Helper()
	leasetest.Eventually(s.t, "basic.get returns a job", func() (ok bool) {
		var err error
		d, ok, err = ch.Get(s.queue, false)
		must(s.t, err)
		return ok
	})
	return d
}

// transientWorker is a worker that comes and goes.
type transientWorker struct {
	socket net.Conn
	conn   *amqp091.Connection
	ch     *amqp091.Channel
}

// connectTransient connects a worker. It can have only one channel, so each of its channels has the same number.
func (s *setup) connectTransient() *transientWorker {
	s.t.Helper()
	socket, err := net.Dial("tcp", s.addr)
	must(s.t, err)
	dial := func(string, string) (net.Conn, error) { return socket, nil }
	conn, err := amqp091.DialConfig(brokerURL(s.t).String(), amqp091.Config{Dial: dial, ChannelMax: 1})
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	must(s.t, err)
	return &transientWorker{socket, conn, ch}
}

// pollWithoutJob checks that basic.get has no job.
func (s *setup) pollWithoutJob(v *transientWorker) {
	s.t.Helper()
	_, ok, err := v.ch.Get(s.queue, false)
	must(s.t, err)
	require.False(s.t, ok, "basic.get has returned a job")
}

// consumeWithoutJob starts a consumer, and waits until the sidecar has asked for the lease of its job.
func (s *setup) consumeWithoutJob(v *transientWorker, l *testPool) {
	s.t.Helper()
	must(s.t, v.ch.Qos(1, 0, false))
	consumes(s.t, v.ch, s.queue)
	leasetest.Eventually(s.t, "the job waits", func() bool { return l.requests() > 0 })
}

// requeuesOf says how often a job has come back to its quorum queue. RabbitMQ 4.3 leaves a basic.nack out of x-delivery-count, and
// has a further header for all returns.
func requeuesOf(d amqp091.Delivery) int64 {
	counted, _ := d.Headers["x-delivery-count"].(int64)
	all, _ := d.Headers["x-acquired-count"].(int64)
	return max(counted, all)
}

// expectRequeued frees the target, and checks how often the job has come back when it is in its queue again.
func (s *setup) expectRequeued(l *testPool, returns int) {
	s.t.Helper()
	l.occupy("y", false)
	assert.EqualValues(s.t, returns, requeuesOf(s.polls(s.direct)), "the job's returns")
}

func TestRequeueOfAWaitingJobIsDeferredWhenItsWorkerLeaves(t *testing.T) {
	t.Parallel()
	closesChannel := func(v *transientWorker) error { return v.ch.Close() }
	closesConnection := func(v *transientWorker) error { return v.conn.Close() }
	exits := func(v *transientWorker) error { return v.socket.Close() }
	for name, c := range map[string]struct {
		consumes bool
		leaves   func(*transientWorker) error
	}{
		"a poller closes its channel":      {false, closesChannel},
		"a poller closes its connection":   {false, closesConnection},
		"a poller exits":                   {false, exits},
		"a consumer cancels":               {true, func(v *transientWorker) error { return v.ch.Cancel("c", false) }},
		"a consumer closes its channel":    {true, closesChannel},
		"a consumer closes its connection": {true, closesConnection},
		"a consumer exits":                 {true, exits},
		"a consumer ends each in turn": {true, func(v *transientWorker) error {
			return errors.Join(v.ch.Cancel("c", false), v.ch.Close(), v.conn.Close())
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, l := newDeferredSetup(t, usualReturns)
			first := s.connectTransient()
			if c.consumes {
				s.consumeWithoutJob(first, l)
			} else {
				s.pollWithoutJob(first)
			}

			must(t, c.leaves(first))
			for range 3 {
				next := s.connectTransient()
				s.pollWithoutJob(next)
				must(t, next.conn.Close())
			}

			s.expectRequeued(l, usualReturns+1)
			_ = first.conn.Close()
			leasetest.Eventually(t, "no connection is left", func() bool { return s.server.Connections() == 0 })
		})
	}
}

func TestConsumerThatLivesShorterThanAnAcquisitionGetsItsJob(t *testing.T) {
	t.Parallel()
	for _, returns := range []int{usualReturns, usualReturns + 1} {
		s, l := newDeferredSetup(t, returns)
		l.occupy("y", false)
		l.mu.Lock()
		l.latency = cancelWait / 4
		l.mu.Unlock()
		worker := s.connectTransient()
		deliveries := consumes(t, worker.ch, s.queue)
		leasetest.Eventually(t, "the sidecar asks for the lease", func() bool { return l.requests() > 0 })

		must(t, worker.ch.Cancel("c", false))

		job, arrived := <-deliveries
		require.True(t, arrived, "the job with %d returns", returns)
		assert.EqualValues(t, returns, job.Headers["x-delivery-count"])
	}
}

func TestOrphanedChannelIsReusedAsANewOne(t *testing.T) {
	t.Parallel()
	s, l := newDeferredSetup(t, usualReturns)
	v, out := s.connectTransient(), s.queueWith(nil)
	s.pollWithoutJob(v)

	for range 3 {
		must(t, v.ch.Close())
		var err error
		v.ch, err = v.conn.Channel()
		must(t, err)
		must(t, v.ch.Confirm(false))
		s.jobs("x")

		d := s.polls(v.ch)
		assert.EqualValues(t, 1, d.DeliveryTag, "the first delivery of a channel")
		assert.True(t, confirm(t, v.ch, func() (*amqp091.DeferredConfirmation, error) {
			return v.ch.PublishWithDeferredConfirm("", out, false, false, amqp091.Publishing{Headers: d.Headers})
		}), "the first confirm of a channel")
		must(t, d.Ack(false))
	}

	s.expectRequeued(l, usualReturns+1)
	s.queueHas(0, some)
}

func TestConsumerWithTheTagOfADeferredJobHasItsWholePrefetch(t *testing.T) {
	t.Parallel()
	s, l := newDeferredSetup(t, usualReturns)
	v := s.connectTransient()
	s.consumeWithoutJob(v, l)

	for range 3 {
		must(t, v.ch.Cancel("c", false))
		s.jobs("x")
		must(t, gets(t, consumes(t, v.ch, s.queue), "0").Ack(false))
	}

	must(t, v.ch.Cancel("c", false))
	s.expectRequeued(l, usualReturns+1)
}

func TestJobAtTheWorkerIsRequeuedFromAnOrphanedChannel(t *testing.T) {
	t.Parallel()
	s, l := newDeferredSetup(t, usualReturns)
	s.jobs("x")
	v := s.connectTransient()
	must(t, v.ch.Qos(2, 0, false))
	gets(t, consumes(t, v.ch, s.queue), "0")

	must(t, v.conn.Close())

	inHand := s.polls(s.direct)
	assert.Equal(t, "x", inHand.Headers["target"])
	assert.EqualValues(t, 1, inHand.Headers["x-delivery-count"])
	s.expectRequeued(l, usualReturns+1)
}

func TestTransactionOnTheChannelOfADeferredJobRequeuesIt(t *testing.T) {
	t.Parallel()
	s, _ := newDeferredSetup(t, usualReturns)
	v := s.connectTransient()
	s.pollWithoutJob(v)
	must(t, v.ch.Close())

	ch, err := v.conn.Channel()
	must(t, err)
	must(t, ch.Tx())

	s.queueHas(1, some)
}

func TestJobIsRequeuedAtOnceWhereItCannotBeDeferred(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		returns, connections int
		exclusive            bool
	}{
		"within its usual returns":   {usualReturns - 1, 100, false},
		"beside an exclusive queue":  {usualReturns, 100, true},
		"without a spare connection": {usualReturns, orphanedConnDivisor - 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _ := newDeferredSetup(t, c.returns, func(o *Options) { o.MaxConnections = c.connections })
			v := s.connectTransient()
			if c.exclusive {
				_, err := v.ch.QueueDeclare("", false, true, true, false, nil)
				must(t, err)
			}
			s.pollWithoutJob(v)

			must(t, v.conn.Close())

			s.queueHas(1, some)
		})
	}
}

func TestDeferredJobOutlastsADisconnectAndRaisesTheAlertAtAShutdown(t *testing.T) {
	t.Parallel()
	var alerts atomic.Int64
	s, l := newDeferredSetup(t, riskyReturns, func(o *Options) { o.OnAlert = func(string) { alerts.Add(1) } })
	v := s.connectTransient()
	closed := v.conn.NotifyClose(make(chan *amqp091.Error, 1))
	s.consumeWithoutJob(v, l)

	must(t, s.server.Disconnect(t.Context()))
	soon(t, "the end of the worker's connection", func() { refusedWith(t, <-closed, amqp091.ConnectionForced, "shutting_down") })
	s.pollWithoutJob(s.connectTransient())
	assert.Zero(t, alerts.Load(), "the alerts while the job stays")

	s.stop()
	assert.EqualValues(t, 1, alerts.Load(), "the alerts after the shutdown")
	s.expectRequeued(l, riskyReturns+1)
}

func TestPollWaitsForAJobAtRisk(t *testing.T) {
	t.Parallel()
	const beyondTheUsualWait = 5
	s, l := newDeferredSetup(t, riskyReturns, shortLendWait)
	c := s.byHand(leastFrame(t))

	_, err := c.Write(wire.AppendGet(nil, 1, s.queue))
	must(t, err)
	leasetest.Eventually(t, "several waits for the lease have ended", func() bool { return l.requests() > beyondTheUsualWait })
	l.occupy("y", false)

	_, err = c.Expect(wire.BasicGetOK)
	must(t, err)
}
