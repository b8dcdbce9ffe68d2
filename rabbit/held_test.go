package rabbit

import (
	"bytes"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// soon fails the test when a function takes longer than patience. So the test says what hangs.
func soon(t testing.TB, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { // ended by the end of the connection, at the latest
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(patience):
		t.Fatalf("not in time: %s", what)
	}
}

// large puts n messages of a size into the test's queue.
func (s *setup) large(target string, n, size int) {
	s.t.Helper()
	body := []byte(strings.Repeat("x", size))
	for range n {
		require.NoError(s.t, s.direct.PublishWithContext(s.t.Context(), "", s.queue, false, false, amqp091.Publishing{Body: body, Headers: amqp091.Table{"target": target}}))
	}
}

// pausable is the socket of a worker that can stop reading and writing.
type pausable struct {
	net.Conn
	paused chan struct{}
	over   chan struct{}
	once   sync.Once
}

// Read implements [net.Conn].
func (p *pausable) Read(b []byte) (int, error) {
	select {
	case <-p.paused:
		<-p.over
		return 0, net.ErrClosed
	default:
		return p.Conn.Read(b)
	}
}

// Write implements [net.Conn].
func (p *pausable) Write(b []byte) (int, error) {
	select {
	case <-p.paused:
		return len(b), nil
	default:
		return p.Conn.Write(b)
	}
}

// Close implements [net.Conn].
func (p *pausable) Close() error {
	p.once.Do(func() { close(p.over) })
	return p.Conn.Close()
}

// pausable returns a worker like [setup.worker], and its socket.
func (s *setup) pausable(heartbeat time.Duration) (*amqp091.Connection, *pausable) {
	s.t.Helper()
	p := &pausable{paused: make(chan struct{}), over: make(chan struct{})}
	via := *brokerURL(s.t)
	via.Host = s.addr
	conn, err := amqp091.DialConfig(via.String(), amqp091.Config{Heartbeat: heartbeat, Dial: func(network, addr string) (net.Conn, error) {
		c, err := net.Dial(network, addr)
		p.Conn = c
		return p, err
	}})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = p.Close() })
	return conn, p
}

// TestHeldMessageMayExceedTheWorkersQueue: a single message is larger than the bound of the worker's queue.
func TestHeldMessageMayExceedTheWorkersQueue(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	const size = clientQueueSoft + 1<<20
	s.large("x", 2, size)
	_, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	soon(t, "both messages", func() {
		for range 2 {
			if d := <-msgs; len(d.Body) != size || d.Ack(false) != nil {
				t.Errorf("%d bytes came", len(d.Body))
			}
		}
	})
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
}

// TestHeldMessagesDoNotStopOtherChannels: while one channel waits for a lease, the broker's answers still
// reach the channel that uses the lease, however many bytes are held.
func TestHeldMessagesDoNotStopOtherChannels(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	s.jobs("x")
	conn, first := s.worker()
	require.NoError(t, first.Qos(1, 0, false))
	a := <-consumes(t, first, s.queue)
	require.NoError(t, first.Cancel("c", false))
	const n, size = 12, clientQueueHard / 10
	s.large("x", n, size)
	second, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, second.Qos(n, 0, false))
	msgs := consumes(t, second, s.queue)
	leasetest.Eventually(t, "the broker has sent all", func() bool { return s.unacked(n+1) == n+1 })
	soon(t, "the answer to a question, and the rest", func() {
		_, err := first.QueueDeclarePassive(s.queue, false, false, false, false, nil)
		assert.NoError(t, err)
		assert.NoError(t, a.Ack(false))
		for range n {
			assert.NoError(t, (<-msgs).Ack(false))
		}
	})
	leasetest.Eventually(t, "everything is given back", func() bool { return l.inUse() == 0 })
}

// reads returns a worker that has got its first message, with a prefetch.
func (s *setup) reads(t *testing.T, prefetch int) (*amqp091.Connection, *pausable) {
	t.Helper()
	// The client closes the connection when a heartbeat is late by this time.
	conn, p := s.pausable(4 * time.Second)
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Qos(prefetch, 0, false))
	<-consumes(t, ch, s.queue)
	return conn, p
}

// TestHeldMessagesAreRequeuedWhenTheWorkerDisconnects: when a worker goes, its leases are released and its messages are
// in the queue again, in whatever way it goes and however much is held for it.
func TestHeldMessagesAreRequeuedWhenTheWorkerDisconnects(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*amqp091.Connection, *pausable){
		"it closes":     func(c *amqp091.Connection, _ *pausable) { _ = c.Close() },
		"it is killed":  func(_ *amqp091.Connection, p *pausable) { _ = p.Close() },
		"it is stopped": func(_ *amqp091.Connection, p *pausable) { close(p.paused) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, l := newPoolSetup(t, "hold")
			l.occupy("y", true)
			s.jobs("x")
			const n = 70
			s.large("y", n, 1<<20)
			conn, p := s.reads(t, n+1)
			leasetest.Eventually(t, "the broker has sent all", func() bool { return s.unacked(n+1) == n+1 })
			soon(t, "the worker goes", func() { leave(conn, p) })
			leasetest.Eventually(t, "its lease is free", func() bool { return l.inUse() == 0 })
			leasetest.Eventually(t, "its messages are back", func() bool { return s.unacked(n+1) == 0 })
			leasetest.Eventually(t, "its connection is over", func() bool { return s.server.Connections() == 0 })
		})
	}
}

// TestCancelOfAConsumerWithManyHeldBytes: a consumer is cancelled while the sidecar holds more than the worker's queue
// could. The held messages go back, and the worker gets the broker's answer.
func TestCancelOfAConsumerWithManyHeldBytes(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	l.occupy("y", true)
	const n = 80
	s.large("y", n, 1<<20)
	_, ch := s.worker()
	require.NoError(t, ch.Qos(n, 0, false))
	consumes(t, ch, s.queue)
	s.queueHas(0, some)
	soon(t, "the answer", func() {
		assert.NoError(t, ch.Cancel("c", false))
	})
	leasetest.Eventually(t, "all are back", func() bool { return s.unacked(n) == 0 })
}

// TestWorkerThatStopsReadingLosesItsJobs: a worker that does not read its messages loses them and their leases after
// a while.
func TestWorkerThatStopsReadingLosesItsJobs(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	const n = 40
	s.jobs("x")
	_, p := s.reads(t, n+1)
	close(p.paused)
	s.large("x", n, 1<<20)
	leasetest.Eventually(t, "its leases are free", func() bool { return s.server.Connections() == 0 && l.inUse() == 0 })
	leasetest.Eventually(t, "its messages are back", func() bool { return s.unacked(n+1) == 0 })
}

// TestCancelOfAConsumerBehindHeldMessages: when a consumer is cancelled, its held messages do not wait for their
// leases any more, at any place in the queue. A new consumer with the same tag does not get them.
func TestCancelOfAConsumerBehindHeldMessages(t *testing.T) {
	t.Parallel()
	for _, noWait := range []bool{false, true} {
		s, l := newPoolSetup(t, "hold")
		l.occupy("y", true)
		l.occupy("z", true)
		s.jobs("y", "z", "y")
		_, ch := s.worker()
		msgs := consumes(t, ch, s.queue)
		leasetest.Eventually(t, "the broker has sent all", func() bool { return s.unacked(3) == 3 })
		require.NoError(t, ch.Cancel("c", noWait))
		free := s.queueWith(nil)
		others := consumes(t, ch, free)
		leasetest.Eventually(t, "all are back", func() bool { return s.unacked(3) == 0 })
		select {
		case d, ok := <-msgs:
			if ok {
				t.Errorf("%s was given out", d.Body)
			}
		case d := <-others:
			t.Errorf("%s was given to a consumer of another queue", d.Body)
		default:
		}
		if l.inUse() != 0 {
			t.Errorf("%d leases are in use", l.inUse())
		}
	}
}

// TestPolicyReloadReleasesHeldMessages: when a reloaded policy asks for no lease, held messages are
// delivered at once.
func TestPolicyReloadReleasesHeldMessages(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	var mu sync.Mutex
	now := s.policy
	s.server.opts.Policy = func() *policy.Policy {
		mu.Lock()
		defer mu.Unlock()
		return now
	}
	l.occupy("y", true)
	s.jobs("y", "y")
	_, ch := s.worker()
	msgs := consumes(t, ch, s.queue)
	leasetest.Eventually(t, "the broker has sent both", func() bool { return s.unacked(2) == 2 })
	mu.Lock()
	now = nil
	mu.Unlock()
	soon(t, "both messages", func() {
		for range 2 {
			assert.NoError(t, (<-msgs).Ack(false))
		}
	})
	assert.NoError(t, ch.Close())
	if got := s.received(); len(got) != 0 {
		t.Errorf("%d messages are left", len(got))
	}
}

// TestPolicyReloadWhileAJobIsAtTheWorker: a worker has a message with its lease, and a reloaded policy asks for
// no lease. The lease is still released with the acknowledgement.
func TestPolicyReloadWhileAJobIsAtTheWorker(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	var mu sync.Mutex
	now := s.policy
	s.server.opts.Policy = func() *policy.Policy {
		mu.Lock()
		defer mu.Unlock()
		return now
	}
	s.jobs("x")
	_, ch := s.worker()
	d := <-consumes(t, ch, s.queue)
	mu.Lock()
	now = nil
	mu.Unlock()
	require.NoError(t, d.Ack(false))
	leasetest.Eventually(t, "the lease is given back", func() bool { return l.inUse() == 0 })
}

// TestAcknowledgementOfWhatIsHeld: a worker may not acknowledge a message that it has not got.
func TestAcknowledgementOfWhatIsHeld(t *testing.T) {
	t.Parallel()
	for _, multiple := range []bool{false, true} {
		s, l := newPoolSetup(t, "hold")
		l.occupy("y", true)
		s.jobs("x", "y")
		conn, ch := s.worker()
		closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
		d := <-consumes(t, ch, s.queue)
		leasetest.Eventually(t, "the broker has sent both", func() bool { return s.unacked(2) == 2 })
		require.NoError(t, ch.Ack(d.DeliveryTag+1, multiple))
		soon(t, "the channel is closed", func() {
			if e := <-closed; e == nil || e.Code != 406 || e.Reason != "PRECONDITION_FAILED - unknown delivery tag 2" {
				t.Errorf("closed with %v", e)
			}
		})
		if got := s.left(conn); !slices.Equal(got, []string{"0", "1"}) {
			t.Errorf("left in the queue: %v", got)
		}
	}
}

// TestAcknowledgementNeedsTheLeaseOfItsDelivery: an acknowledgement uses the lease with which the
// message was delivered. A later lease of the sidecar is no use, since somebody else may have held
// the target in between.
func TestAcknowledgementNeedsTheLeaseOfItsDelivery(t *testing.T) {
	t.Parallel()
	s, l := newPoolSetup(t, "hold")
	var mu sync.Mutex
	var asked []leaseclient.Ref
	s.gate.Refuse = func(ref leaseclient.Ref, _ []leaseclient.Commit) error {
		mu.Lock()
		defer mu.Unlock()
		asked = append(asked, ref)
		return nil
	}
	// At the time of the acknowledgement the sidecar has a later lease of the target.
	s.server.opts.Leases = &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 9)}}
	s.jobs("x")
	_, ch := s.worker()
	d := <-consumes(t, ch, s.queue)
	require.NoError(t, d.Ack(false))
	leasetest.Eventually(t, "the lease is given back", func() bool { return l.inUse() == 0 })
	mu.Lock()
	defer mu.Unlock()
	if len(asked) != 1 || asked[0].Token != 1 {
		t.Errorf("acknowledged under %+v", asked)
	}
}

// poolScripted returns a worker with a consumer on channel 1, and a scripted broker. The proxy
// acquires the lease of x for every delivery.
func poolScripted(t *testing.T) (w, b *peer, l *testPool) {
	t.Helper()
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit: {unmatched: pass, acks: [{queue: q, identity: {target_id: x}, acquire: on_delivery}]}
`), policy.ParseOptions{})
	require.NoError(t, err)
	leases := &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 1)}}
	l = &testPool{leases: leases, busy: map[string]bool{}, out: map[string]int{}, lost: map[string]chan struct{}{}}
	s := newScripted(t, script{policy: p, leases: leases})
	l.serve(t, s.server)
	w, b = s.starts()
	const noWait = 8
	w.put(openFrame(1), wire.AppendMethod(nil, 1, wire.BasicConsume, []byte{0, 0, 1, 'q', 1, 'c', noWait, 0, 0, 0, 0}))
	b.until(wire.BasicConsume)
	return w, b, l
}

// TestRecoverWithMessagesOnTheirWay: with its answer to basic.recover, the broker has all messages
// back, also those that it had sent before it read the basic.recover.
func TestRecoverWithMessagesOnTheirWay(t *testing.T) {
	t.Parallel()
	w, b, l := poolScripted(t)
	message := bytes.Join([][]byte{deliverFrame(1), headerFrame(1, 1), bodyFrame(1, 1)}, nil)
	w.put(wire.AppendMethod(nil, 1, wire.BasicRecover, []byte{1}))
	b.until(wire.BasicRecover)
	b.put(message)
	b.put(wire.AppendMethod(nil, 1, wire.BasicRecoverOK, nil))
	w.until(wire.BasicRecoverOK)
	if n := l.inUse(); n != 0 {
		t.Errorf("%d leases are in use", n)
	}
}

// TestAcknowledgementOfAllWithNoJobAtTheWorker: an acknowledgement of everything does not
// include a message that is still on its way to the worker.
func TestAcknowledgementOfAllWithNoJobAtTheWorker(t *testing.T) {
	t.Parallel()
	w, b, _ := poolScripted(t)
	w.put(wire.Ack{Multiple: true}.Append(nil, 1, wire.BasicAck), wire.Qos{Messages: 5}.Append(nil, 1))
	for f := b.next(); ; f = b.next() {
		if f.Method() == wire.BasicAck {
			t.Fatal("the broker takes a message for done that is still on its way")
		}
		if p, err := wire.ParseQos(f.Payload()); f.Method() == wire.BasicQos && err == nil && p.Messages == 5 {
			return
		}
	}
}
