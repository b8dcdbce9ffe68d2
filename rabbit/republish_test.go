package rabbit

import (
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// nearLimit is a quorum queue whose jobs of the busy key y are dropped at their next requeue.
type nearLimit struct {
	*setup
	pool          *testPool
	arguments     amqp091.Table
	moved, failed atomic.Int64
}

const nearLimitCount = 15

func newNearLimit(t *testing.T, arguments amqp091.Table) *nearLimit {
	t.Helper()
	n := &nearLimit{arguments: arguments}
	arguments["x-queue-type"] = "quorum"
	if arguments["x-delivery-limit"] == nil {
		arguments["x-delivery-limit"] = nearLimitCount
	}
	n.setup, n.pool = newJobSetup(t, "", arguments, func(o *Options) {
		o.OnRepublished = func(moved, failed int) {
			n.moved.Add(int64(moved))
			n.failed.Add(int64(failed))
		}
	})
	n.pool.occupy("y", true)
	return n
}

// age requeues the queue's jobs nearLimitCount times, in order.
func (n *nearLimit) age(jobs int) {
	n.t.Helper()
	for range nearLimitCount {
		n.queueHas(jobs, some)
		var all []amqp091.Delivery
		for range jobs {
			all = append(all, n.polls(n.direct))
		}
		for _, d := range all {
			must(n.t, d.Reject(true))
		}
	}
	n.queueHas(jobs, some)
}

// hold starts a consumer, and returns once the sidecar holds that many jobs.
func (n *nearLimit) hold(v *transientWorker, jobs int) {
	n.t.Helper()
	must(n.t, v.ch.Qos(jobs, 0, false))
	consumes(n.t, v.ch, n.queue)
	leasetest.Eventually(n.t, "the jobs wait", func() bool { return len(n.pool.jobs.Status()) == jobs && n.pool.requests() > 0 })
}

// drain stops the sidecar, and returns the queue's jobs.
func (n *nearLimit) drain(jobs int) []amqp091.Delivery {
	n.t.Helper()
	n.stop()
	n.queueHas(jobs, 0)
	return n.await(jobs)
}

func bodiesOf(all []amqp091.Delivery) (bodies []int) {
	for _, d := range all {
		number, _ := strconv.Atoi(string(d.Body))
		bodies = append(bodies, number)
	}
	return bodies
}

func TestWaitingJobsOutliveTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		transacted bool
		leaves     func(*transientWorker) error
	}{
		"cancel":                  {false, func(v *transientWorker) error { return v.ch.Cancel("c", false) }},
		"cancel in a transaction": {true, func(v *transientWorker) error { return v.ch.Cancel("c", false) }},
		"recover":                 {false, func(v *transientWorker) error { return v.ch.Recover(true) }}, //nolint:staticcheck // older workers use it
		"channel.close":           {false, func(v *transientWorker) error { return v.ch.Close() }},
		"connection.close":        {false, func(v *transientWorker) error { return v.conn.Close() }},
		"exit":                    {false, func(v *transientWorker) error { return v.socket.Close() }},
		"the sidecar stops":       {false, func(*transientWorker) error { return nil }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNearLimit(t, amqp091.Table{})
			n.jobs("y", "y", "y")
			n.age(3)
			v := n.connectTransient()
			if c.transacted {
				must(t, v.ch.Tx())
			}
			n.hold(v, 3)

			must(t, c.leaves(v))

			assert.Equal(t, []int{0, 1, 2}, bodiesOf(n.drain(3)))
			assert.EqualValues(t, 3, n.moved.Load())
		})
	}
}

func TestRepublishedJobKeepsItsMessageAndReachesNoOtherQueue(t *testing.T) {
	t.Parallel()
	n := newNearLimit(t, amqp091.Table{})
	sibling, key := n.queueWith(nil), "key-"+n.queue
	must(t, n.direct.QueueBind(n.queue, key, "amq.topic", false, nil))
	must(t, n.direct.QueueBind(sibling, key, "amq.topic", false, nil))
	sent := amqp091.Publishing{
		Headers: amqp091.Table{"target": "y"}, MessageId: "m", ReplyTo: "r", UserId: brokerURL(t).User.Username(), Body: []byte("0"),
	}
	must(t, n.direct.Publish("amq.topic", key, false, false, sent))
	n.age(1)
	v := n.connectTransient()
	n.hold(v, 1)

	must(t, v.conn.Close())
	n.pool.occupy("y", false)

	_, jobs := n.consumer(1, false)
	d := gets(t, jobs, "0")
	assert.Equal(t, []string{"amq.topic", key, "m", "r", sent.UserId}, []string{d.Exchange, d.RoutingKey, d.MessageId, d.ReplyTo, d.UserId})
	assert.Equal(t, "1", d.Headers[wire.HeaderCopies], "some consumers accept only strings")
	other, err := n.direct.QueueDeclarePassive(sibling, false, false, false, false, nil)
	must(t, err)
	assert.Equal(t, 1, other.Messages, "the messages of the other subscriber")
}

func TestJobIsRepublishedBehindABacklogOnlyIfItsQueueIsUnordered(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		declares bool
		want     []int
	}{
		"the worker declares its queue": {true, []int{1, 2, 0}},
		"the worker only consumes":      {false, []int{0, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNearLimit(t, amqp091.Table{"x-delivery-limit": 20})
			n.jobs("y")
			n.age(1)
			v := n.connectTransient()
			if c.declares {
				_, err := v.ch.QueueDeclare(n.queue, true, false, false, false, n.arguments)
				must(t, err)
			}
			n.hold(v, 1)
			for _, body := range []string{"1", "2"} {
				must(t, n.direct.Publish("", n.queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "y"}, Body: []byte(body)}))
			}
			n.queueHas(2, some)

			must(t, v.conn.Close())

			assert.Equal(t, c.want, bodiesOf(n.drain(3)))
		})
	}
}

func TestFullQueueNeitherDoublesNorLosesJobs(t *testing.T) {
	t.Parallel()
	n := newNearLimit(t, amqp091.Table{"x-delivery-limit": 20, "x-max-length": 2, "x-overflow": "reject-publish"})
	n.jobs("y")
	n.age(1)
	v := n.connectTransient()
	_, err := v.ch.QueueDeclare(n.queue, true, false, false, false, n.arguments)
	must(t, err)
	n.hold(v, 1)
	accepted := 1
	for confirm(t, n.direct, n.deferred(n.direct, "1")) {
		accepted++
	}

	must(t, v.conn.Close())

	assert.Len(t, n.drain(accepted), accepted)
	assert.EqualValues(t, 1, n.moved.Load()+n.failed.Load())
}

func TestJobStaysDeferredIfItCannotBeRepublished(t *testing.T) {
	t.Parallel()
	n := newNearLimit(t, amqp091.Table{"x-delivery-limit": nearLimitCount + 1})
	exchange := wire.RepublishExchangePrefix + n.queue
	must(t, n.direct.ExchangeDeclare(exchange, "direct", false, false, false, false, nil))
	t.Cleanup(func() { _ = n.direct.ExchangeDelete(exchange, false, false) })
	n.jobs("y")
	n.age(1)
	v := n.connectTransient()
	n.hold(v, 1)

	must(t, v.ch.Cancel("c", false))
	must(t, v.conn.Close())
	for range 3 {
		next := n.connectTransient()
		n.pollWithoutJob(next)
		must(t, next.conn.Close())
	}

	n.expectRequeued(n.pool, nearLimitCount+1)
	require.Zero(t, n.moved.Load())
	require.EqualValues(t, 1, n.failed.Load())
}
