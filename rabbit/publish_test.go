package rabbit

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// queueWith makes a further queue for a test.
func (s *setup) queueWith(args amqp091.Table) string {
	s.t.Helper()
	q := leaseclient.NewID("q")
	_, err := s.direct.QueueDeclare(q, true, false, false, false, args)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _, _ = s.direct.QueueDelete(q, false, false, false) })
	return q
}

// TestCCAndBCCNeedTheLeaseToo: CC and BCC route a message as its routing key does.
func TestCCAndBCCNeedTheLeaseToo(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	other := s.queueWith(nil)
	s.policy, s.leases = twoLocks(t, s.queue)
	s.server.opts.Leases = s.leases
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	returns := ch.NotifyReturn(make(chan amqp091.Return, 8))
	send := func(key string, h amqp091.Table) bool {
		return confirm(t, ch, func() (*amqp091.DeferredConfirmation, error) {
			return ch.PublishWithDeferredConfirmWithContext(t.Context(), "", key, false, false, amqp091.Publishing{Headers: h})
		})
	}
	for _, header := range []string{"CC", "BCC"} {
		for _, key := range []string{s.queue, "free"} {
			// The copy would go to a queue whose lease the sidecar does not hold.
			if send(key, amqp091.Table{header: []any{other}}) {
				t.Errorf("%s from %s went to a queue of another lock", header, key)
			}
			r := <-returns
			if !strings.Contains(r.ReplyText, "policy_denied") && !strings.Contains(r.ReplyText, "lease_lost") {
				t.Errorf("refused with %s", r.ReplyText)
			}
		}
		// Copies under the same lease are fine.
		if !send(s.queue, amqp091.Table{header: []any{s.queue, s.queue}}) {
			t.Errorf("%s to the message's own queue is refused", header)
		}
		// A list of something else would close the channel at the broker.
		if send(s.queue, amqp091.Table{header: []any{int32(1)}}) {
			t.Errorf("%s with a number went through", header)
		}
		<-returns
	}
	s.lost.Store(true)
	if send(s.queue, amqp091.Table{"BCC": []any{s.queue}}) {
		t.Error("a stale copy is acked")
	}
	if _, ok, err := s.direct.Get(other, true); err != nil || ok {
		t.Errorf("a copy arrived without its lease: %v %v", ok, err)
	}
	if got := s.received(); len(got) != 2 {
		t.Errorf("%d messages in the queue, want the two that were accepted", len(got))
	}
	s.requireCommitsEnded()
}

func TestMandatoryReturnsComeBeforeTheirAcks(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	var order []string
	returns, confirms := make(chan amqp091.Return), make(chan amqp091.Confirmation)
	ch.NotifyReturn(returns)
	ch.NotifyPublish(confirms)
	for i, key := range []string{s.queue, "nowhere-" + s.queue, s.queue} {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", key, true, false, amqp091.Publishing{Body: []byte(fmt.Sprint(i))}))
		for done := false; !done; {
			select {
			case r := <-returns:
				order = append(order, "return "+string(r.Body))
			case c := <-confirms:
				order = append(order, fmt.Sprint("confirm ", c.DeliveryTag, c.Ack))
				done = true
			}
		}
	}
	if want := []string{"confirm 1 true", "return 1", "confirm 2 true", "confirm 3 true"}; !slices.Equal(order, want) {
		t.Errorf("%v, want %v", order, want)
	}
	s.requireCommitsEnded()
}

func TestNackOfTheBrokerIsPassedOn(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	full := s.queueWith(amqp091.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"})
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	var words []bool
	for i := range 3 {
		words = append(words, confirm(t, ch, func() (*amqp091.DeferredConfirmation, error) {
			return ch.PublishWithDeferredConfirmWithContext(t.Context(), "", full, false, false, amqp091.Publishing{Body: []byte(fmt.Sprint(i))})
		}))
	}
	if !words[0] || words[2] {
		t.Fatalf("confirmed %v: the broker refuses what a full queue cannot take", words)
	}
	s.requireCommitsEnded()
	for i, b := range s.gate.Begun() {
		want := leaseclient.OutcomeConfirmed
		if !words[i] {
			want = leaseclient.OutcomeRefused
		}
		if o, _ := s.gate.Outcome(b[0].ID); o != want {
			t.Errorf("message %d ended as %s, want %s", i, o, want)
		}
	}
}

func TestPublishIsStamped(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, s.send(ch, "one"))
	m := s.await(1)[0]
	h := m.Headers
	if h[fence.HeaderToken] != int64(5) || h[fence.HeaderLeaseID] != "lease_x_5" || h["mine"] != "kept" || h["x-fencerider-wish"] != nil {
		t.Errorf("headers %v", h)
	}
	if m.MessageId != h[fence.HeaderCommitID] || m.MessageId != s.gate.Begun()[0][0].ID || m.ContentType != "text/plain" || string(m.Body) != "one" {
		t.Errorf("message %+v", m)
	}
	s.requireCommitsEnded()
	if o, _ := s.gate.Outcome(m.MessageId); o != leaseclient.OutcomeConfirmed {
		t.Errorf("outcome %q", o)
	}
}

func TestConsumersAndReturnsPassThrough(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	msgs, err := ch.Consume(s.queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	big := strings.Repeat("x", 900_000)
	for _, body := range []string{"small", big, ""} {
		require.NoError(t, s.send(ch, body))
		m := <-msgs
		if string(m.Body) != body {
			t.Fatalf("%d bytes came back, want %d", len(m.Body), len(body))
		}
		require.NoError(t, m.Ack(false))
	}
	returns := ch.NotifyReturn(make(chan amqp091.Return, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), "", "nowhere-"+s.queue, true, false, amqp091.Publishing{Body: []byte("lost")}))
	if r := <-returns; r.ReplyCode != 312 || string(r.Body) != "lost" {
		t.Errorf("return %+v", r)
	}
	s.requireCommitsEnded()
}

func TestPublishToAMissingExchangeEndsAsRefused(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), "no-such-exchange", "k", false, false, amqp091.Publishing{Body: []byte("x")}))
	if e := <-closed; e == nil || e.Code != 404 {
		t.Fatalf("closed with %v", e)
	}
	s.requireCommitsEnded()
	if o, _ := s.gate.Outcome(s.gate.Begun()[0][0].ID); o != leaseclient.OutcomeRefused || len(s.gate.Abandoned()) != 0 {
		t.Errorf("outcome %q, %d abandoned", o, len(s.gate.Abandoned()))
	}
}

func TestImmediateIsRefusedAsTheBrokerDoes(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	conn, ch := s.worker()
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), "", s.queue, false, true, amqp091.Publishing{Body: []byte("x")}))
	if e := <-gone; e == nil || e.Code != 540 {
		t.Fatalf("closed with %v", e)
	}
	s.requireCommitsEnded()
	if got := s.received(); len(got) != 0 {
		t.Errorf("%d messages are there", len(got))
	}
}

// TestPipeliningDoesNotGetRoundTheFence sends several commands in one write. Clients send them step
// by step.
func TestPipeliningDoesNotGetRoundTheFence(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	message := func(ch uint16) []byte {
		p := &settle.Message{Raw: []byte{0, 0}, Body: []byte("sneaked")}
		p.RoutingKey = s.queue
		return p.AppendTo(nil, ch, p.Raw, upstream.InitialFrameMax)
	}
	open := func(ch uint16) []byte { return wire.AppendMethod(nil, ch, wire.ChannelOpen, []byte{0}) }
	end := func(ch uint16) []byte { return wire.Close{Code: 200}.Append(nil, ch, wire.ChannelClose) }
	closeOK := func(ch uint16) []byte { return wire.AppendMethod(nil, ch, wire.ChannelCloseOK, nil) }
	s.lost.Store(true)
	for name, in := range map[string][][]byte{
		"open and publish":              {open(2), message(2)},
		"publish without a channel":     {message(7)},
		"close, open, publish":          {open(2), end(2), open(2), message(2)},
		"publish, close-ok, open again": {open(2), message(2), closeOK(2), open(2), message(2)},
		"many times over":               {open(2), end(2), open(2), end(2), open(2), message(2), closeOK(2), open(2), message(2), message(3)},
	} {
		c, r := s.rawClient()
		_, err := c.Write(bytes.Join(in, nil))
		require.NoError(t, err)
		_ = c.SetReadDeadline(time.Now().Add(patience))
		for {
			f, err := wire.ReadFrame(r, upstream.InitialFrameMax+wire.Overhead)
			if err != nil {
				t.Errorf("%s: the connection ended without a word: %v", name, err)
				break
			}
			if m := f.Method(); m == wire.ChannelClose || m == wire.ConnectionClose {
				break
			}
		}
		_ = c.Close()
	}
	s.stop()
	if got := s.received(); len(got) != 0 {
		t.Errorf("%d messages got round the fence", len(got))
	}
	s.requireCommitsEnded()
}

func TestPolicyFindsTheLease(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  rules:
    - {exchange: "", routing_key: "free.#", fence: off}
    - {exchange: "", routing_key: "`+s.queue+`", identity: {target_id: "{header.target}"}}
`), policy.ParseOptions{})
	require.NoError(t, err)
	s.policy = p
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 5), fencetest.Ref("y", 3)}
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	returns := ch.NotifyReturn(make(chan amqp091.Return, 8))
	send := func(h amqp091.Table) bool {
		return confirm(t, ch, func() (*amqp091.DeferredConfirmation, error) {
			return ch.PublishWithDeferredConfirmWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{Headers: h})
		})
	}
	if !send(amqp091.Table{"target": "x"}) || !send(amqp091.Table{"target": "y"}) || !send(amqp091.Table{"target": "x", "x-fencerider-lease": "lease_x_5"}) {
		t.Error("refused")
	}
	for _, tc := range []struct {
		h    amqp091.Table
		want string
	}{
		{amqp091.Table{}, "policy_denied"},
		{amqp091.Table{"target": "z"}, "lease_lost"},
		{amqp091.Table{"target": "x", "x-fencerider-lease": "lease_y_3"}, "lock_mismatch"},
		{amqp091.Table{"target": "x", "CC": []any{"elsewhere"}}, "policy_denied"},
		{amqp091.Table{"target": "x", "BCC": "text"}, "policy_denied"},
	} {
		if send(tc.h) {
			t.Errorf("%v went through", tc.h)
			continue
		}
		r := <-returns
		assert.Contains(t, r.ReplyText, tc.want, "%v", tc.h)
	}
	tokens := []int64{}
	for _, m := range s.await(3) {
		n, _ := m.Headers[fence.HeaderToken].(int64)
		tokens = append(tokens, n)
	}
	if !slices.Equal(tokens, []int64{5, 3, 5}) {
		t.Errorf("tokens %v", tokens)
	}
	s.requireCommitsEnded()
}

func TestPublishTooLargeForTheLogIsRefused(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.MaxPayload = 1000; o.MaxMessage = 100_000 })
	conn, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	returns := ch.NotifyReturn(make(chan amqp091.Return, 1))
	if confirm(t, ch, s.deferred(ch, strings.Repeat("x", 2000))) {
		t.Error("accepted")
	}
	r := <-returns
	assert.Contains(t, r.ReplyText, "too_large")
	assert.Len(t, r.Body, 2000, r.ReplyText)
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	_, _ = s.deferred(ch, strings.Repeat("x", 200_000))()
	if e := <-gone; e == nil || e.Code != 501 {
		t.Errorf("over the limit of any message: %v", e)
	}
	s.requireCommitsEnded()
}

func BenchmarkPublish(b *testing.B) {
	s := newSetup(b)
	run := func(b *testing.B, ch *amqp091.Channel) {
		if err := ch.Confirm(false); err != nil {
			b.Fatal(err)
		}
		b.ReportAllocs()
		var open []*amqp091.DeferredConfirmation
		for b.Loop() {
			d, err := s.deferred(ch, strings.Repeat("x", 1024))()
			if err != nil {
				b.Fatal(err)
			}
			if open = append(open, d); len(open) == 100 {
				for _, d := range open {
					d.Wait()
				}
				open = open[:0]
			}
		}
	}
	b.Run("direct", func(b *testing.B) { run(b, s.direct) })
	b.Run("proxied", func(b *testing.B) {
		_, ch := s.worker()
		run(b, ch)
	})
	_, _ = s.direct.QueuePurge(s.queue, false)
}

func TestSlowLockDoesNotMakeAnotherLate(t *testing.T) {
	t.Parallel()
	p, l := twoLocks(t, "a", "b")
	var free atomic.Bool
	gate := &fencetest.Gate{Bound: 2 * time.Second, Delay: func(ctx context.Context, ref leaseclient.Ref) {
		if ref.LockKey == l.Refs[1].LockKey && !free.Load() {
			<-ctx.Done() // the settlement of an earlier holder takes long
		}
	}}
	s := newScripted(t, script{policy: p, leases: l, gate: gate})
	w, b := s.starts()
	w.put(openFrame(1), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(slices.Concat(publishFrames(1, "", "b", []byte("slow")), publishFrames(1, "", "a", []byte("quick"))))
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 1, 1))
	first, second := w.until(wire.BasicNack), w.until(wire.BasicAck)
	for i, f := range []wire.Frame{first, second} {
		if tag, _, err := wire.ParseAck(f.Payload()); err != nil || tag != uint64(i+1) {
			t.Errorf("word %d is about %d (%v)", i+1, tag, err)
		}
	}
	free.Store(true)
	w.put(publishFrames(1, "", "b", []byte("again")))
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 1, 2))
	w.until(wire.BasicAck)
}

func TestLargeMessagesArriveByteForByte(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	const frame = 128 << 10
	// The last size leaves room for properties and stamp below the bound of the log.
	for _, n := range []int{0, 1, frame - 8, frame, 3*frame + 1, testMaxEffect - 4<<10} {
		body := strings.Repeat("0123456789abcde", n/15+1)[:n]
		if !confirm(t, ch, s.deferred(ch, body)) {
			t.Fatalf("%d bytes were refused", n)
		}
		if m := s.await(1)[0]; !bytes.Equal(m.Body, []byte(body)) {
			t.Errorf("%d bytes came as %d", n, len(m.Body))
		}
	}
	s.requireCommitsEnded()
}
