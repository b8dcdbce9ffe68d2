package rabbit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// testPool is a [fence.LeasePool]. It acquires the leases of all targets that are not busy.
type testPool struct {
	fencetest.PoolDefaults
	leases *fencetest.Leases
	jobs   *jobs.Table

	mu sync.Mutex
	// busy are the targets whose leases somebody else holds. out counts the handles in use, by target.
	busy map[string]bool
	out  map[string]int
	// asked counts the requests.
	asked int
	// latency is how long each request takes.
	latency time.Duration
	lost    map[string]chan struct{}
}

// use is one handle of a [testPool].
type use struct {
	l    *testPool
	ref  leaseclient.Ref
	lost chan struct{}
	once sync.Once
}

// Acquire implements [fence.LeasePool].
func (l *testPool) Acquire(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	id := r.Identity
	l.mu.Lock()
	l.asked++
	busy, latency := l.busy[id.TargetID], l.latency
	l.mu.Unlock()
	time.Sleep(latency) // stands for a slow store; no test waits for a result by it
	if busy && r.OnBusy != nil {
		r.OnBusy()
	}
	for {
		l.mu.Lock()
		if !l.busy[id.TargetID] {
			defer l.mu.Unlock()
			if l.lost[id.TargetID] == nil {
				l.lost[id.TargetID] = make(chan struct{})
			}
			l.out[id.TargetID]++
			ref, ok := l.leases.Held(id)
			if !ok {
				return nil, fmt.Errorf("the test has no lease of %s", id.TargetID)
			}
			return &use{l: l, ref: ref, lost: l.lost[id.TargetID]}, nil
		}
		l.mu.Unlock()
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
			return nil, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Err: ctx.Err()}
		}
	}
}

// Ref, Lost and Release implement [fence.Handle].
func (u *use) Ref() leaseclient.Ref  { return u.ref }
func (u *use) Lost() <-chan struct{} { return u.lost }
func (u *use) Release(fence.Linger) {
	u.once.Do(func() {
		u.l.mu.Lock()
		defer u.l.mu.Unlock()
		u.l.out[u.ref.Identity.TargetID]--
	})
}

// table returns a table of jobs that takes its leases from the pool.
func (l *testPool) table(t testing.TB) *jobs.Table {
	table := jobs.New(jobs.Options{Pool: struct {
		fence.LeaseTable
		*testPool
	}{l.leases, l}, JobTimeout: 10 * time.Minute})
	t.Cleanup(table.Close)
	return table
}

// serve has a server take its leases from the pool.
func (l *testPool) serve(t testing.TB, s *Server) {
	l.jobs = l.table(t)
	s.opts.Jobs, s.opts.Leases, s.opts.Pool = l.jobs, l.jobs, l.jobs
}

// lose loses the lease of a target, and tells a server.
func (l *testPool) lose(s *Server, ref leaseclient.Ref) {
	l.mu.Lock()
	close(l.lost[ref.Identity.TargetID])
	delete(l.lost, ref.Identity.TargetID)
	l.mu.Unlock()
	s.LeaseLost(ref, false)
}

// occupy sets whether somebody else holds the lease of a target.
func (l *testPool) occupy(target string, busy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.busy[target] = busy
}

// inUse counts the leases in use.
func (l *testPool) inUse() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.out {
		n += c
	}
	return n
}

// requests counts how often a lease was asked for.
func (l *testPool) requests() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.asked
}

// newPoolSetup returns a setup with a queue whose messages get their leases on delivery.
func newPoolSetup(t testing.TB, onConflict string, mod ...func(*Options)) (*setup, *testPool) {
	l := &testPool{busy: map[string]bool{}, out: map[string]int{}, lost: map[string]chan struct{}{}}
	s := newSetup(t, append([]func(*Options){func(o *Options) { o.LendWait = 200 * time.Millisecond }}, mod...)...)
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  unmatched: pass
  acks: [{queue: "`+s.queue+`", identity: {target_id: "{header.target}"}, acquire: on_delivery, on_conflict: `+onConflict+`}]
`), policy.ParseOptions{})
	require.NoError(t, err)
	s.policy, l.leases = p, &fencetest.Leases{}
	for i, n := range []string{"x", "y", "z"} {
		l.leases.Refs = append(l.leases.Refs, fencetest.Ref(n, uint64(i+1)))
	}
	l.serve(t, s.server)
	// No test may leave a lease in use.
	t.Cleanup(func() {
		s.stop()
		if n := l.inUse(); n != 0 {
			t.Errorf("%d leases are still in use", n)
		}
	})
	return s, l
}

// consumes starts a consumer.
func consumes(t testing.TB, ch *amqp091.Channel, queue string) <-chan amqp091.Delivery {
	t.Helper()
	msgs, err := ch.Consume(queue, "c", false, false, false, false, nil)
	require.NoError(t, err)
	return msgs
}

// unacked returns how many of so many messages are not in the test's queue.
func (s *setup) unacked(total int) int {
	s.t.Helper()
	q, err := s.direct.QueueDeclarePassive(s.queue, false, false, false, false, nil)
	require.NoError(s.t, err)
	return total - q.Messages
}

func TestPrefetchOfDeliveriesWithLeases(t *testing.T) {
	t.Parallel()
	for prefetch, want := range map[int]int{0: 3, 2: 2, 5: 5} {
		s, l := newPoolSetup(t, "hold", func(o *Options) { o.LendPrefetch = 3 })
		s.jobs(strings.Split(strings.Repeat("x", 8), "")...)
		_, ch := s.worker()
		if prefetch > 0 {
			require.NoError(t, ch.Qos(prefetch, 0, false))
		}
		msgs := consumes(t, ch, s.queue)
		var got []amqp091.Delivery
		for range want {
			got = append(got, <-msgs)
		}
		// The sidecar sets a prefetch, too. It must not take the answer to the worker's own for its own.
		require.NoError(t, ch.Qos(7, 0, false))
		if n := s.unacked(8); n != want || l.inUse() != want {
			t.Errorf("prefetch %d: the worker has %d messages, and %d leases are in use", prefetch, n, l.inUse())
		}
		require.NoError(t, got[len(got)-1].Ack(true))
		for range 8 - want {
			require.NoError(t, (<-msgs).Ack(false))
		}
		leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
		assert.NoError(t, ch.Close())
		if got := s.received(); len(got) != 0 {
			t.Errorf("%d messages are left", len(got))
		}
		s.requireCommitsEnded()
	}
}

// TestHeldMessagesDoNotBelongToTheWorker: an acknowledgement of everything includes only the messages that
// the worker has got. When the consumer is cancelled, the held messages are in the queue again.
func TestHeldMessagesDoNotBelongToTheWorker(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	l.occupy("y", true)
	s.jobs("x", "y", "x", "y", "x")
	_, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	var got []amqp091.Delivery
	for range 3 {
		got = append(got, <-msgs)
	}
	leasetest.Eventually(t, "the broker has sent all", func() bool { return s.unacked(5) == 5 })
	// The latest message is acknowledged first, by itself. Then "everything" means the two before it.
	require.NoError(t, got[2].Ack(false))
	require.NoError(t, ch.Ack(0, true))
	if err := ch.Ack(0, true); err != nil { // the worker has no message any more
		t.Fatal(err)
	}
	leasetest.Eventually(t, "what the worker had is done", func() bool { return l.inUse() == 0 && len(s.gate.Begun()) > 0 })
	require.NoError(t, ch.Cancel("c", false))
	leasetest.Eventually(t, "what it had not is back", func() bool { return s.unacked(2) == 0 })
	// The channel is still open, and gets the messages when the lease is free.
	l.occupy("y", false)
	again := consumes(t, ch, s.queue)
	expectRedelivered(t, again, "1", "3")
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
	s.requireCommitsEnded()
}

// expectRedelivered expects redelivered messages in their order, and acknowledges them.
func expectRedelivered(t *testing.T, msgs <-chan amqp091.Delivery, bodies ...string) {
	t.Helper()
	for _, want := range bodies {
		d := <-msgs
		if string(d.Body) != want || !d.Redelivered {
			t.Errorf("%s, want %s", d.Body, want)
		}
		require.NoError(t, d.Ack(false))
	}
}

func TestGetOfMessagesWithLeases(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	s.jobs("x", "y")
	conn, ch := s.worker()
	d := s.polls(ch)
	require.Equal(t, 1, l.inUse(), "leases in use")
	require.NoError(t, d.Nack(false, true))
	leasetest.Eventually(t, "a message that is given back needs no lease", func() bool { return l.inUse() == 0 })
	l.occupy("x", true)
	l.occupy("y", true)
	// A worker that sends basic.get gets an answer although somebody else holds the lease.
	_, ok, err := ch.Get(s.queue, false)
	assert.False(t, ok, "the worker gets a job whose lease somebody else holds")
	assert.NoError(t, err)
	if got := s.left(conn); !slices.Equal(got, []string{"0", "1"}) {
		t.Errorf("left in the queue: %v", got)
	}
}

// TestDeliveryWhoseLeaseCannotBeAcquired: a message whose lease cannot be acquired goes back to its queue.
// The messages behind it are delivered.
func TestDeliveryWhoseLeaseCannotBeAcquired(t *testing.T) {
	t.Parallel()
	for name, target := range map[string]string{"names no identity": "", "somebody else has it": "y"} {
		t.Run(name, func(t *testing.T) {
			s, l := newPoolSetup(t, "requeue")
			l.occupy("y", true)
			s.jobs(target, "x", "x")
			conn, ch := s.worker()
			msgs := consumes(t, ch, s.queue)
			for range 2 {
				d := <-msgs
				if d.Headers["target"] != "x" {
					t.Errorf("%s was given out", d.Body)
				}
				require.NoError(t, d.Ack(false))
			}
			leasetest.Eventually(t, "both are done", func() bool { return l.inUse() == 0 })
			s.requireCommitsEnded()
			if got := s.left(conn); !slices.Equal(got, []string{"0"}) {
				t.Errorf("left in the queue: %v", got)
			}
		})
	}
}

// onePerChannel returns a worker's connection with two channels that get one message at a time each.
func (s *setup) onePerChannel() (*amqp091.Connection, [2]*amqp091.Channel) {
	s.t.Helper()
	conn, first := s.worker()
	second, err := conn.Channel()
	require.NoError(s.t, err)
	both := [2]*amqp091.Channel{first, second}
	for _, ch := range both {
		require.NoError(s.t, ch.Qos(1, 0, false))
	}
	return conn, both
}

// TestLostLeaseClosesOnlyItsChannel: a lost lease closes the channel that has its message. Messages
// of other leases stay with their worker.
func TestLostLeaseClosesOnlyItsChannel(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	s.jobs("x", "y")
	conn, both := s.onePerChannel()
	chans := map[string]*amqp091.Channel{}
	ds := map[string]amqp091.Delivery{}
	for _, ch := range both {
		d := <-consumes(t, ch, s.queue)
		target, _ := d.Headers["target"].(string)
		chans[target], ds[target] = ch, d
	}
	closed := chans["x"].NotifyClose(make(chan *amqp091.Error, 1))
	s.server.LeaseLost(fencetest.Ref("x", 1), false)
	refusedWith(t, <-closed, 403, "lease_lost")
	leasetest.Eventually(t, "its message is back", func() bool { return s.unacked(2) == 1 })
	// The consumer is cancelled first, or it could get the other message.
	require.NoError(t, chans["y"].Cancel("c", false))
	require.NoError(t, ds["y"].Ack(false))
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
	if got := s.left(conn); !slices.Equal(got, []string{"0"}) {
		t.Errorf("left in the queue: %v", got)
	}
}

// TestKeyIsOnOneChannelAtATime: the channels of one sidecar share a lease, but only one of
// them at a time has a message of the target.
func TestKeyIsOnOneChannelAtATime(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	s.jobs("x", "x")
	_, both := s.onePerChannel()
	a := <-consumes(t, both[0], s.queue)
	msgs := consumes(t, both[1], s.queue)
	leasetest.Eventually(t, "the broker has sent both", func() bool { return s.unacked(2) == 2 })
	select {
	case d := <-msgs:
		t.Errorf("%s was given out beside %s", d.Body, a.Body)
	case <-time.After(3 * tickInterval):
	}
	require.NoError(t, a.Ack(false))
	require.NoError(t, (<-msgs).Ack(false))
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
	s.requireCommitsEnded()
}

// TestLargeMessagesWithLeases: large messages that were held arrive whole, and in frames that the
// worker can read. The sidecar counts their bytes.
func TestLargeMessagesWithLeases(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	body := strings.Repeat("0123456789", 120_000)
	const n = 12 // more than the sidecar queues for a worker
	for range n {
		err := s.direct.PublishWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"target": "x"}})
		require.NoError(t, err)
	}
	l.occupy("x", true)
	conn, ch := s.worker()
	require.NoError(t, ch.Qos(n, 0, false))
	msgs := consumes(t, ch, s.queue)
	leasetest.Eventually(t, "the broker has sent all", func() bool { return s.unacked(n) == n })
	l.occupy("x", false)
	for range n {
		d := <-msgs
		if string(d.Body) != body {
			t.Errorf("%d bytes came, or others", len(d.Body))
		}
		require.NoError(t, d.Ack(false))
	}
	if got := s.left(conn); len(got) != 0 {
		t.Errorf("%d messages are left", len(got))
	}
	s.requireCommitsEnded()
}

// TestRecoveredMessagesAreRedelivered: basic.recover also puts held messages back.
func TestRecoveredMessagesAreRedelivered(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	l.occupy("y", true)
	s.jobs("x", "y")
	_, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	<-msgs
	leasetest.Eventually(t, "the broker has sent both", func() bool { return s.unacked(2) == 2 })
	if err := ch.Recover(true); err != nil { //nolint:staticcheck // workers that are as old do it
		t.Fatal(err)
	}
	l.occupy("y", false)
	expectRedelivered(t, msgs, "0", "1")
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
	s.requireCommitsEnded()
}

// TestPolicyReloadAppliesToAnExistingConsumer: when a reloaded policy fences the acknowledgements of a
// queue, it also does so for a consumer that was there before.
func TestPolicyReloadAppliesToAnExistingConsumer(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	fenced, leases := fencedAcks(t, s.queue, "y")
	s.server.opts.Leases = leases
	var mu sync.Mutex
	var now *policy.Policy
	s.server.opts.Policy = func() *policy.Policy {
		mu.Lock()
		defer mu.Unlock()
		return now
	}
	_, ch := s.worker()
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	msgs := consumes(t, ch, s.queue)
	mu.Lock()
	now = fenced
	mu.Unlock()
	s.jobs("x")
	require.NoError(t, (<-msgs).Ack(false))
	refusedWith(t, <-closed, 403, "lease_lost")
}

// TestHeldMessagesDoNotStopOtherConsumers: deliveries of other queues overtake a held message, and their
// acknowledgement does not include it.
func TestHeldMessagesDoNotStopOtherConsumers(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	l.occupy("x", true)
	s.jobs("x")
	_, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	leasetest.Eventually(t, "the broker has sent the message", func() bool { return s.unacked(1) == 1 })
	for _, noAck := range []bool{true, false} {
		free := s.queueWith(nil)
		require.NoError(t, s.direct.PublishWithContext(t.Context(), "", free, false, false, amqp091.Publishing{Body: []byte("free")}))
		others, err := ch.Consume(free, fmt.Sprint(noAck), noAck, false, false, false, nil)
		require.NoError(t, err)
		if d := gets(t, others, "free"); !noAck {
			must(t, d.Ack(true))
		}
	}
	l.occupy("x", false)
	held := gets(t, msgs, "0")
	if held.DeliveryTag != 3 {
		t.Errorf("the third delivery has the tag %d", held.DeliveryTag)
	}
	must(t, held.Ack(false))
	must(t, ch.Cancel("c", false))
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
	s.requireCommitsEnded()
}

// TestAcknowledgementExcludesRequeuedMessages: a message is on its way back to its queue while the worker
// acknowledges everything up to a later one. The broker must not take the message for done.
func TestAcknowledgementExcludesRequeuedMessages(t *testing.T) {
	t.Parallel()
	for range 5 { // the sidecar may happen to reject the message in time
		var in atomic.Int64
		s, l := newPoolSetup(t, "requeue", func(o *Options) { o.OnBytes = func(n, _ int) { in.Add(int64(n)) } })
		busy := make(chan struct{})
		s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error { <-busy; return nil }
		l.occupy("y", true)
		s.jobs("x", "y", "x")
		conn, ch := s.worker()
		msgs := consumes(t, ch, s.queue)
		require.NoError(t, (<-msgs).Ack(false))
		last, before := <-msgs, in.Load()
		require.NoError(t, last.Ack(true))
		leasetest.Eventually(t, "the sidecar has read the acknowledgement", func() bool { return in.Load() > before })
		close(busy)
		leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
		if got := s.left(conn); !slices.Equal(got, []string{"1"}) {
			t.Fatalf("left in the queue: %v", got)
		}
	}
}
