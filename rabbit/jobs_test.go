package rabbit

import (
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// latest returns the policy of [newPoolSetup] in version 2, with further settings in its rule.
func (s *setup) latest(more string) {
	s.t.Helper()
	p, err := policy.Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  unmatched: pass
  acks: [{queue: "`+s.queue+`", identity: {target_id: "{header.target}"}, acquire: on_delivery`+more+`}]
`), policy.ParseOptions{})
	require.NoError(s.t, err)
	s.policy = p
}

// gets expects the next delivery.
func gets(t *testing.T, msgs <-chan amqp091.Delivery, body string) amqp091.Delivery {
	t.Helper()
	select {
	case d, ok := <-msgs:
		if !ok || string(d.Body) != body {
			t.Fatalf("got %q, open %v, want %q", d.Body, ok, body)
		}
		return d
	case <-time.After(patience):
		t.Fatalf("%q does not come", body)
	}
	return amqp091.Delivery{}
}

// TestWorkerHasOneMessageOfAKeyAtATime: the next message of a target waits until the worker has
// acknowledged the last one, even if the prefetch allows more.
func TestWorkerHasOneMessageOfAKeyAtATime(t *testing.T) {
	t.Parallel()
	s, _ := newPoolSetup(t, "hold")
	s.latest("")
	s.jobs("x", "x", "y")
	conn, ch := s.worker()
	require.NoError(t, ch.Qos(10, 0, false))
	msgs := consumes(t, ch, s.queue)
	first := gets(t, msgs, "0")
	gets(t, msgs, "2")
	select {
	case d := <-msgs:
		t.Fatalf("%q came beside the first message of its target", d.Body)
	case <-time.After(2 * s.server.opts.LendWait):
	}
	require.NoError(t, first.Ack(false))
	require.NoError(t, gets(t, msgs, "1").Ack(true))
	s.nothingLeft(conn)
}

// TestLostLeaseCostsOneMessageAndNotTheChannel: after a lost lease, its message is back in the
// queue. The broker does not get the worker's late acknowledgement, and the worker gets further
// messages.
func TestLostLeaseCostsOneMessageAndNotTheChannel(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	s.latest("")
	s.jobs("x", "y")
	conn, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	lost, kept := gets(t, msgs, "0"), gets(t, msgs, "1")
	l.lose(s.server, l.leases.Refs[0])
	// The worker gets the message again only after it has acknowledged the first delivery.
	select {
	case d := <-msgs:
		t.Fatalf("%q came while the worker was still at work on its target", d.Body)
	case <-time.After(2 * s.server.opts.LendWait):
	}
	if all := l.jobs.Status(); len(all) < 2 || all[0].State != jobs.Lost || all[1].State != jobs.InHand {
		t.Errorf("want a stale attempt and one at the worker: %+v", all)
	}
	if err := kept.Ack(true); err != nil { // this includes the message whose lease was lost
		t.Fatal(err)
	}
	again := gets(t, msgs, "0")
	assert.True(t, again.Redelivered, "again.Redelivered is false: %+v", again)
	assert.NotEqual(t, lost.DeliveryTag, again.DeliveryTag, "%+v", again)
	require.NoError(t, again.Ack(false))
	if ch.IsClosed() {
		t.Error("the channel is closed")
	}
	s.nothingLeft(conn)
}

// nothingLeft ends a worker and expects an empty queue.
func (s *setup) nothingLeft(conn *amqp091.Connection) {
	s.t.Helper()
	if left := s.left(conn); len(left) != 0 {
		s.t.Errorf("left in the queue: %v", left)
	}
}

func TestMessageWithoutAKeyDoesNotBlockAQueue(t *testing.T) {
	t.Parallel()
	for unidentified, delivered := range map[string]bool{"": true, ", unidentified: deliver": true, ", unidentified: dead_letter": false} {
		s, _ := newPoolSetup(t, "hold")
		s.latest(unidentified)
		s.jobs("", "x")
		conn, ch := s.worker()
		msgs := consumes(t, ch, s.queue)
		if delivered {
			require.NoError(t, gets(t, msgs, "0").Ack(false))
		}
		require.NoError(t, gets(t, msgs, "1").Ack(false))
		s.nothingLeft(conn)
	}
}

// TestWritesNeedTheLeaseOfAJobAtTheWorker: a publish uses the lease of the job that the worker has. No rule
// names an identity for it.
func TestWritesNeedTheLeaseOfAJobAtTheWorker(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	p, err := policy.Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  rules: [{exchange: "", lease: in_hand}]
  acks: [{queue: "`+s.queue+`", identity: {target_id: "{header.target}"}, acquire: on_delivery}]
`), policy.ParseOptions{})
	require.NoError(t, err)
	s.policy = p
	results, err := s.direct.QueueDeclare("", true, true, false, false, nil)
	require.NoError(t, err)
	s.jobs("x", "y")
	conn, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	publish := func() bool {
		t.Helper()
		c, err := ch.PublishWithDeferredConfirmWithContext(t.Context(), "", results.Name, false, false, amqp091.Publishing{Body: []byte("result")})
		require.NoError(t, err)
		return c.Wait()
	}
	if publish() {
		t.Error("published with nothing at the worker")
	}
	msgs := consumes(t, ch, s.queue)
	x, y := gets(t, msgs, "0"), gets(t, msgs, "1")
	if publish() {
		t.Error("published with two targets at the worker")
	}
	require.NoError(t, x.Ack(false))
	leasetest.Eventually(t, "one message is at the worker", func() bool { return len(l.jobs.RecordWriteAtWorker("", policy.Decision{}.Fits)) == 1 })
	if !publish() {
		t.Error("refused with one target at the worker")
	}
	d, ok, err := s.direct.Get(results.Name, true)
	if assert.NoError(t, err) && assert.True(t, ok, "the queue has no result: %v", d.Headers) {
		assert.Equal(t, l.leases.Refs[1].LeaseID, d.Headers["x-fence-lease-id"], "%v", d.Headers)
	}
	require.NoError(t, y.Ack(false))
	s.nothingLeft(conn)
}

// TestOrderedHandoverLeavesNoWorkerIdle has two consumers behind a sidecar whose worker nobody restarts.
func TestOrderedHandoverLeavesNoWorkerIdle(t *testing.T) {
	t.Parallel()
	s, _ := newJobSetup(t, "", nil)
	s.jobs("x", "x")
	ch, msgs := s.consumer(1, false)
	gets(t, msgs, "0")
	must(t, ch.Cancel("c", false))
	must(t, ch.Close())
	_, msgs = s.consumer(1, false)
	does(t, msgs, 0, 1)
}
