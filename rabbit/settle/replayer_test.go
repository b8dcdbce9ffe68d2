package settle

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// setup is an effector, and a queue on the real broker.
type setup struct {
	t        testing.TB
	effector *Replayer
	// link leads from the effector to the broker.
	link   *leasetest.Link
	direct *amqp091.Channel
	queue  string
}

func newSetup(t *testing.T) *setup {
	t.Helper()
	t.Parallel()
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL")
	conn, err := amqp091.Dial(u.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	s := &setup{t: t, link: leasetest.NewLink(t, u.Host), queue: leaseclient.NewID("q")}
	s.direct, err = conn.Channel()
	require.NoError(t, err)
	_, err = s.direct.QueueDeclare(s.queue, false, false, true, false, nil)
	require.NoError(t, err)
	u.Host = s.link.Addr()
	s.effector, err = New(Options{Upstream: u})
	require.NoError(t, err)
	return s
}

// received empties the queue.
func (s *setup) received() (all []amqp091.Delivery) {
	for d, ok, err := s.direct.Get(s.queue, true); ok || err != nil; d, ok, err = s.direct.Get(s.queue, true) {
		require.NoError(s.t, err)
		all = append(all, d)
	}
	return all
}

func TestReplayerQuarantinesUndeliverableMessages(t *testing.T) {
	s := newSetup(t)
	e := s.effector
	entry := func(ex, rk, body string) leaseclient.Entry {
		p := &Message{Raw: []byte{0, 0}, Body: []byte(body)}
		p.Exchange, p.RoutingKey = ex, rk
		r := fencetest.Ref("x", 5)
		return leaseclient.Entry{
			Commit:  leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Effect: EncodePayload("/", p)},
			LockKey: r.LockKey, LeaseID: r.LeaseID, Token: 5, ExecutionID: "e", TraceID: "t", ExpiresAt: 1,
		}
	}
	bad := entry("", s.queue, "x")
	bad.Effect = []byte("?")
	in := []leaseclient.Entry{entry("", s.queue, "a"), entry("no-such-exchange", "k", "b"), entry("", "no-such-"+s.queue, "c"), bad, entry("", s.queue, "d")}
	out, err := e.Settle(t.Context(), in, fence.Claim{})
	want := []leaseclient.Outcome{leaseclient.OutcomeConfirmed, leaseclient.OutcomeQuarantined, leaseclient.OutcomeQuarantined, leaseclient.OutcomeQuarantined, leaseclient.OutcomeConfirmed}
	require.NoError(t, err, "%v", out)
	require.True(t, slices.Equal(out, want), "got %v, want %v", out, want)
	got := s.received()
	if assert.Len(t, got, 2) {
		assert.Equal(t, "a", string(got[0].Body), "%+v", got)
		assert.Equal(t, "d", string(got[1].Body), "%+v", got)
		assert.Equal(t, in[0].ID, got[0].Headers[fence.HeaderCommitID], "%+v", got)
		assert.Equal(t, in[0].ID, got[0].MessageId, "%+v", got)
	}
}

// TestNackedMessageIsQuarantined settles a message for an exchange with a full queue. The other
// queues get a few copies, and later messages of the lock are settled.
func TestNackedMessageIsQuarantined(t *testing.T) {
	s := newSetup(t)
	exchange, full := leaseclient.NewID("x"), leaseclient.NewID("q")
	require.NoError(t, s.direct.ExchangeDeclare(exchange, "fanout", false, true, false, false, nil))
	_, err := s.direct.QueueDeclare(full, true, false, false, false, amqp091.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"})
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = s.direct.QueueDelete(full, false, false, false) })
	require.NoError(t, s.direct.PublishWithContext(t.Context(), "", full, false, false, amqp091.Publishing{Body: []byte("fills it")}))
	for _, q := range []string{full, s.queue} {
		require.NoError(t, s.direct.QueueBind(q, "", exchange, false, nil))
	}
	e := s.effector
	entry := func(exchange, key string) leaseclient.Entry {
		p := &Message{Raw: []byte{0, 0}, Body: []byte("m")}
		p.Exchange, p.RoutingKey = exchange, key
		return leaseclient.Entry{Commit: leaseclient.Commit{ID: leaseclient.NewID("commit"), Effect: EncodePayload("/", p)}, LockKey: "k:" + full, LeaseID: "l", Token: 5}
	}
	out, err := e.Settle(t.Context(), []leaseclient.Entry{entry(exchange, ""), entry("", s.queue)}, fence.Claim{})
	require.NoError(t, err)
	require.Equal(t, []leaseclient.Outcome{leaseclient.OutcomeQuarantined, leaseclient.OutcomeConfirmed}, out)
	if n := len(s.received()); n != maxNacks+1 {
		t.Errorf("%d messages in the other queue, want %d copies and the next one", n, maxNacks)
	}

	_, err = e.Settle(t.Context(), []leaseclient.Entry{entry(exchange, "")}, fence.NewClaim(&countingClock{}, 2))
	assert.ErrorIs(t, err, fence.ErrClaimLate)
	assert.Len(t, s.received(), 1, "copies under a claim that ends after the first nack")
}

// countingClock advances by a nanosecond with each reading.
type countingClock struct {
	leaseclient.Clock
	readings time.Duration
}

func (c *countingClock) Boot() time.Duration {
	c.readings++
	return c.readings
}

func TestReplayerPublishesNothingAfterItsClaimExpires(t *testing.T) {
	s := newSetup(t)
	p := &Message{Raw: []byte{0, 0}, Body: []byte("m")}
	p.RoutingKey = s.queue
	entry := leaseclient.Entry{Commit: leaseclient.Commit{ID: "c", Effect: EncodePayload("/", p)}, LockKey: "k:" + s.queue, LeaseID: "l", Token: 5}
	out, err := s.effector.Settle(t.Context(), []leaseclient.Entry{entry}, fence.NewClaim(leaseclient.SystemClock(), 0))
	if got := s.received(); len(got) > 0 || len(out) > 0 || !errors.Is(err, fence.ErrClaimLate) {
		t.Errorf("%d messages have arrived; outcomes %v, error %v", len(got), out, err)
	}
}
