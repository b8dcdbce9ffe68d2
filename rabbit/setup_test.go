package rabbit

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// brokerURL returns the URL of the real broker.
func brokerURL(t testing.TB) *url.URL {
	t.Helper()
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL")
	return u
}

// setup is a proxy in front of the real broker.
type setup struct {
	t      testing.TB
	gate   *fencetest.Gate
	lost   atomic.Bool
	leases *fencetest.Leases
	policy *policy.Policy
	server *Server
	link   *leasetest.Link
	addr   string
	direct *amqp091.Channel
	queue  string
	stop   func()
}

// newSetup starts a proxy, and makes a queue on the broker.
func newSetup(t testing.TB, mod ...func(*Options)) *setup {
	t.Helper()
	up := brokerURL(t)
	s := &setup{t: t, gate: &fencetest.Gate{Bound: time.Hour}, leases: &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 5)}}, link: leasetest.NewLink(t, up.Host)}
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		if s.lost.Load() {
			return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
		}
		return nil
	}
	via := *up
	via.Host = s.link.Addr()
	o := withLimits(t, Options{Upstream: &via, Policy: func() *policy.Policy { return s.policy }, Leases: s.leases, Gate: s.gate})
	for _, m := range mod {
		m(&o)
	}
	srv, err := New(o)
	require.NoError(t, err)
	s.server = srv
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.addr = ln.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		assert.NoError(t, srv.Serve(ctx, ln), "serve")
	})
	s.stop = sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		end, cancelEnd := context.WithTimeout(context.Background(), patience)
		defer cancelEnd()
		assert.NoError(t, srv.Shutdown(end), "shutdown")
	})
	t.Cleanup(s.stop)
	conn, err := amqp091.Dial(up.String())
	require.NoError(t, err, "dial broker")
	t.Cleanup(func() { _ = conn.Close() })
	s.direct, err = conn.Channel()
	require.NoError(t, err)
	s.queue = leaseclient.NewID("q")
	_, err = s.direct.QueueDeclare(s.queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = s.direct.QueueDelete(s.queue, false, false, false) })
	return s
}

// worker is a client that talks through the proxy.
func (s *setup) worker() (*amqp091.Connection, *amqp091.Channel) {
	s.t.Helper()
	up := brokerURL(s.t)
	via := *up
	via.Host = s.addr
	conn, err := amqp091.Dial(via.String())
	require.NoError(s.t, err, "dial through the proxy")
	s.t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(s.t, err)
	return conn, ch
}

// send publishes to the test's queue.
func (s *setup) send(ch *amqp091.Channel, body string) error {
	return ch.PublishWithContext(s.t.Context(), "", s.queue, false, false, amqp091.Publishing{
		ContentType: "text/plain", Body: []byte(body), Headers: amqp091.Table{"mine": "kept", "x-fence-lease-id": "forged", "x-fencerider-wish": "gone"},
	})
}

// received empties the queue, directly at the broker.
func (s *setup) received() []amqp091.Delivery {
	s.t.Helper()
	var out []amqp091.Delivery
	for {
		d, ok, err := s.direct.Get(s.queue, true)
		require.NoError(s.t, err)
		if !ok {
			return out
		}
		out = append(out, d)
	}
}

// await polls the queue until so many messages are there.
func (s *setup) await(n int) []amqp091.Delivery {
	s.t.Helper()
	var out []amqp091.Delivery
	leasetest.Eventually(s.t, fmt.Sprint(n, " messages at the broker"), func() bool {
		out = append(out, s.received()...)
		return len(out) >= n
	})
	return out
}

// requireCommitsEnded checks that every accepted commit was ended or abandoned once.
func (s *setup) requireCommitsEnded() {
	s.t.Helper()
	leasetest.Eventually(s.t, "every commit is given back", func() bool {
		missing, twice := s.gate.Open()
		return len(missing)+len(twice) == 0
	})
}

// confirm waits for the confirm of one publish.
func confirm(t testing.TB, ch *amqp091.Channel, publish func() (*amqp091.DeferredConfirmation, error)) bool {
	t.Helper()
	d, err := publish()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	ok, err := d.WaitContext(ctx)
	require.NoError(t, err, "no confirm")
	return ok
}

// deferred publishes in confirm mode.
func (s *setup) deferred(ch *amqp091.Channel, body string) func() (*amqp091.DeferredConfirmation, error) {
	return func() (*amqp091.DeferredConfirmation, error) {
		return ch.PublishWithDeferredConfirmWithContext(s.t.Context(), "", s.queue, false, false, amqp091.Publishing{Body: []byte(body)})
	}
}

// byHand logs in through the proxy with a frame size, and opens channel 1 in confirm mode. So a test
// can read single frames, and can send frames that no library would send.
func (s *setup) byHand(frameMax int) *upstream.Client {
	s.t.Helper()
	up, err := upstream.New(brokerURL(s.t), []string{s.addr}, nil)
	must(s.t, err)
	nc, r, err := up.Dial(s.t.Context())
	must(s.t, err)
	s.t.Cleanup(func() { _ = nc.Close() })
	c := &upstream.Client{Conn: nc, Reader: r, FrameMax: frameMax}
	must(s.t, c.Login(up.URI))
	must(s.t, c.OpenChannel(1))
	must(s.t, c.SetDeadline(time.Now().Add(3*patience)))
	return c
}

// rawClient is byHand with the usual frame size.
func (s *setup) rawClient() (net.Conn, *bufio.Reader) {
	c := s.byHand(upstream.InitialFrameMax)
	return c.Conn, c.Reader
}

// must ends the test after an error.
func must(t testing.TB, err error) {
	t.Helper()
	require.NoError(t, err)
}

// testMaxEffect bounds a fenced message in tests.
const testMaxEffect = 1 << 20

// withLimits returns options with the limits that a sidecar has by default, and with a memory budget that must be empty
// at the end of the test.
func withLimits(t testing.TB, o Options) Options {
	o.Budget, o.Jobs = fencetest.Budget(t, 1<<30), (&testPool{leases: &fencetest.Leases{}}).table(t)
	o.MaxConnections, o.MaxMessage, o.MaxPayload, o.Timeout = 1000, 16<<20, testMaxEffect, 15*time.Second
	o.LendWait, o.LendPrefetch, o.LendReturns = 10*time.Second, 10, 5
	return o
}
