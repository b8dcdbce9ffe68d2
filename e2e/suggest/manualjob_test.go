package suggest

import (
	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// manualJob is a job whose steps the test takes.
type manualJob struct {
	*worker
	channel  *amqp091.Channel
	delivery amqp091.Delivery
	// lease is empty for a job without one.
	lease string
}

func (k *worker) newManualJob(ch *amqp091.Channel, d amqp091.Delivery) *manualJob {
	lease, _ := d.Headers["x-fencerider-job-lease"].(string)
	k.logf("the neighbour has job %d, with the lease %q", k.jobOf(d).Number, lease)
	return &manualJob{k, ch, d, lease}
}

// take sends a job to the empty queue, and gets it on a channel of its own.
func (k *worker) take(j job) *manualJob {
	k.send([]job{j})
	ch := k.channel(0)
	var d amqp091.Delivery
	leasetest.EventuallyIn(k.t, harness.FaultTimeout, "the neighbour gets its job", func() (got bool) {
		var err error
		d, got, err = ch.Get(k.named(k.queue(j)), false)
		require.NoError(k.t, err)
		return got
	})
	require.Equal(k.t, j, k.jobOf(d))
	return k.newManualJob(ch, d)
}

// finish acknowledges the job.
func (h *manualJob) finish() {
	require.NoError(h.t, h.delivery.Ack(false))
	h.sync()
}

// sync waits until the sidecar has handled the channel's earlier commands.
func (h *manualJob) sync() { require.NoError(h.t, h.channel.Qos(1, 0, false)) }

// revoke takes a job's lease away, and reports whether it had one.
func (s *site) revoke(h *manualJob) bool {
	if h.lease != "" {
		s.w.InvalidateLease(s.w.Inspect(h.lease).Identity, leaseclient.StateRevoked)
	}
	return h.lease != ""
}

// write adds [neighbourMark] to a document of a job's key. Where each job creates a document, it is another one.
func (k *worker) write(j job) error {
	j.Number += 100
	id, fields := k.document(j)
	err := k.update(k.database(j), id, fields, neighbourMark)
	k.t.Logf("%s writes %s: %v", k.neighbour, id, err)
	return err
}

// listen consumes a private queue, whose name is a new one each time. heard gets a value for an acknowledged event.
func (k *worker) listen() (queue string, heard <-chan struct{}) {
	if !k.brokerNames {
		queue = k.uuid(k.w.Queue, len(k.generated))
		k.generated = append(k.generated, queue)
	}
	ch, events := k.channel(0), make(chan struct{}, 1)
	q, err := ch.QueueDeclare(queue, false, false, true, false, nil)
	require.NoError(k.t, err)
	k.handle(k.consume(ch, q.Name, false), func(d amqp091.Delivery) {
		_ = d.Ack(false)
		events <- struct{}{}
	})
	return q.Name, events
}
