package rabbit

import (
	"bytes"
	"net"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/login"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/settle"
)

// withOwnUser starts a proxy whose workers log in as another user than the sidecar's.
func withOwnUser(t *testing.T) (*setup, *settle.Replayer) {
	t.Helper()
	e, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	require.NoError(t, err)
	return newSetup(t, func(o *Options) {
		other := *o.Upstream
		other.User = url.UserPassword("sidecar", "secret")
		o.Upstream, o.Replayer = &other, e
	}), e
}

// corked is a worker's connection that can keep its bytes back.
type corked struct {
	net.Conn
	mu sync.Mutex
	// kept is nil while bytes pass.
	kept *bytes.Buffer
}

// Write implements [net.Conn].
func (c *corked) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.kept != nil {
		return c.kept.Write(b)
	}
	return c.Conn.Write(b)
}

// atOnce sends what f writes in one piece, so that the sidecar reads it as one batch.
func (c *corked) atOnce(f func()) error {
	c.mu.Lock()
	c.kept = new(bytes.Buffer)
	c.mu.Unlock()
	f()
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.kept.WriteTo(c.Conn)
	c.kept = nil
	return err
}

func TestMessageWithUnverifiedPermissionIsQuarantined(t *testing.T) {
	t.Parallel()
	s, _ := withOwnUser(t)
	s.gate.Bound = time.Second
	socket, err := net.Dial("tcp", s.addr)
	must(t, err)
	worker := &corked{Conn: socket}
	conn, err := amqp091.DialConfig(brokerURL(t).String(), amqp091.Config{Dial: func(string, string) (net.Conn, error) { return worker, nil }})
	must(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	must(t, err)
	s.link.DropRequests("burst")
	must(t, worker.atOnce(func() {
		for range 20 {
			m := amqp091.Publishing{Body: []byte("burst"), MessageId: leaseclient.NewID("m"), Headers: amqp091.Table{headerIdempotent: true}}
			must(t, ch.PublishWithContext(t.Context(), "", s.queue, false, false, m))
		}
	}))
	leasetest.Eventually(t, "the arrival bound ends the connection", conn.IsClosed)
	s.link.Cut()
	var entries []leaseclient.Entry
	for _, cm := range slices.Concat(s.gate.Begun()...) {
		entries = append(entries, leaseclient.Entry{Commit: cm, LockKey: "k:" + s.queue, LeaseID: "l", Token: 5})
	}
	if len(entries) != 2 {
		t.Fatalf("%d commits were accepted, want a naming and its message", len(entries))
	}
	another, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	require.NoError(t, err)
	var out []leaseclient.Outcome
	leasetest.Eventually(t, "another sidecar has settled them", func() bool {
		out, err = another.Settle(t.Context(), entries, fence.NewClaim(leaseclient.SystemClock(), 1<<62))
		return err == nil
	})
	if n := len(s.received()); out[1] != leaseclient.OutcomeQuarantined || n > 0 {
		t.Errorf("the message is %s, and %d have arrived", out[1], n)
	}
}

func TestUnverifiedPermissionAllowsOneTransaction(t *testing.T) {
	t.Parallel()
	s, _ := withOwnUser(t)
	s.gate.Bound = time.Second
	conn, _ := s.worker()
	var channels []*amqp091.Channel
	for range 5 {
		ch, err := conn.Channel()
		must(t, err)
		must(t, ch.Tx())
		must(t, ch.PublishWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{Body: []byte("burst")}))
		channels = append(channels, ch)
	}
	s.link.DropRequests("burst")
	var commits sync.WaitGroup
	for _, ch := range channels {
		commits.Go(func() { _ = ch.TxCommit() }) // the arrival bound ends the connection
	}
	commits.Wait()
	s.link.Cut()
	if n := len(s.gate.Begun()); n != 1 {
		t.Errorf("%d transactions were accepted, want one", n)
	}
}

func TestTransactionVerifiesAPermission(t *testing.T) {
	t.Parallel()
	s, _ := withOwnUser(t)
	conn, ch := s.worker()
	must(t, ch.Tx())
	must(t, ch.PublishWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{}))
	must(t, ch.TxCommit())
	ch, err := conn.Channel()
	must(t, err)
	if right := s.unverifiedFor(ch, ""); right != "" {
		t.Errorf("the next message names the right %q", right)
	}
}

// TestSettlementHasThePermissionsOfTheWorker: settlement delivers a message only when RabbitMQ has taken
// an earlier message of the same user for the same exchange.
func TestSettlementHasThePermissionsOfTheWorker(t *testing.T) {
	t.Parallel()
	s, e := withOwnUser(t)
	_, ch := s.worker()
	logged := func(n int) (entry leaseclient.Entry, m *settle.Message) {
		t.Helper()
		entry = fencetest.EntryOf(fence.NewAccepted(s.gate.Begun()[n][0], fence.Stamp{LockKey: "k:l", LeaseID: "l", Token: 5}, leaseclient.SystemClock(), 0, ""))
		_, m, err := settle.DecodePayload(entry.Effect)
		require.NoError(t, err)
		return entry, m
	}
	for range 2 {
		require.NoError(t, s.send(ch, "x"))
		s.await(1)
		s.requireCommitsEnded()
	}
	first, m := logged(0)
	if m.Metadata.Permission == "" {
		t.Error("the first message of a user names no right")
	}
	if _, m := logged(1); m.Metadata.Permission != "" {
		t.Error("the user has shown that it may publish there")
	}
	require.NoError(t, ch.Close())
	s.stop() // its presence queue goes with the connection

	// Another process does not know of that earlier message. An operator can still have the message
	// delivered.
	another, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	require.NoError(t, err)
	for _, tc := range []struct {
		by    *settle.Replayer
		claim fence.Claim
		want  leaseclient.Outcome
	}{
		{another, fence.NewClaim(leaseclient.SystemClock(), 1<<62), leaseclient.OutcomeQuarantined},
		{another, fence.Claim{}, leaseclient.OutcomeConfirmed},
		{e, fence.NewClaim(leaseclient.SystemClock(), 1<<62), leaseclient.OutcomeConfirmed},
	} {
		out, err := tc.by.Settle(t.Context(), []leaseclient.Entry{first}, tc.claim)
		if err != nil || !slices.Equal(out, []leaseclient.Outcome{tc.want}) {
			t.Errorf("%v %v, want %s", out, err, tc.want)
		}
	}
	if n := len(s.received()); n != 2 {
		t.Errorf("%d messages were delivered", n)
	}
}

// unverifiedFor publishes a message to an exchange, and returns the right that its commit names.
func (s *setup) unverifiedFor(ch *amqp091.Channel, exchange string) string {
	s.t.Helper()
	must(s.t, ch.Confirm(false))
	if !confirm(s.t, ch, func() (*amqp091.DeferredConfirmation, error) {
		return ch.PublishWithDeferredConfirmWithContext(s.t.Context(), exchange, s.queue, false, false, amqp091.Publishing{})
	}) {
		s.t.Fatalf("the message for exchange %q is refused", exchange)
	}
	begun := s.gate.Begun()
	_, m, err := settle.DecodePayload(begun[len(begun)-1][0].Effect)
	must(s.t, err)
	return m.Metadata.Permission
}

func TestPermissionIsVerifiedForOneExchange(t *testing.T) {
	t.Parallel()
	s, _ := withOwnUser(t)
	_, ch := s.worker()
	for i, exchange := range []string{"", "amq.direct", "", "amq.direct"} {
		if right := s.unverifiedFor(ch, exchange); (right != "") != (i < 2) {
			t.Errorf("message %d, for exchange %q, names the right %q", i, exchange, right)
		}
	}
}

func TestNoPermissionIsUnverifiedWhenTheSidecarLogsIn(t *testing.T) {
	t.Parallel()
	e, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	must(t, err)
	s := newSetup(t, func(o *Options) { o.Login, o.Replayer = login.New("of the worker"), e })
	via := *brokerURL(t)
	via.Host, via.User = s.addr, url.UserPassword("worker", "of the worker")
	conn, err := amqp091.Dial(via.String())
	must(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	must(t, err)
	if right := s.unverifiedFor(ch, ""); right != "" {
		t.Errorf("the first message names the right %q, so settlement would put it into quarantine", right)
	}
}
