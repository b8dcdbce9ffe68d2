package rabbit

import (
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestRefusalHasTheFormOfItsClientOrOfThePolicy(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		product, form string
		returned      int
	}{{"own", "auto", 1}, {"aiormq", "auto", 0}, {"aiormq", "return", 1}, {"own", "nack", 0}} {
		s := newSetup(t)
		p, err := policy.Parse([]byte("version: 2\nrabbit: {unmatched: deny, refusal: "+c.form+"}"), policy.ParseOptions{})
		must(t, err)
		s.policy = p
		via := *brokerURL(t)
		via.Host = s.addr
		conn, err := amqp091.DialConfig(via.String(), amqp091.Config{Properties: amqp091.Table{"product": c.product}})
		must(t, err)
		ch, err := conn.Channel()
		must(t, err)
		must(t, ch.Confirm(false))
		returned := ch.NotifyReturn(make(chan amqp091.Return, 1))
		confirm, err := ch.PublishWithDeferredConfirmWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{})
		must(t, err)
		if acked := confirm.Wait(); acked || len(returned) != c.returned {
			t.Errorf("%+v: confirmed %v, %d returned", c, acked, len(returned))
		}
		must(t, conn.Close())
	}
}

func TestRefusalInConfirmModeKeepsTheChannel(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	returns := ch.NotifyReturn(make(chan amqp091.Return, 8))
	if !confirm(t, ch, s.deferred(ch, "first")) {
		t.Fatal("first is nacked")
	}
	s.lost.Store(true)
	if confirm(t, ch, s.deferred(ch, "stale")) {
		t.Fatal("a stale publish is acked")
	}
	r := <-returns
	if r.ReplyCode != 403 || !strings.HasPrefix(r.ReplyText, "ACCESS_REFUSED - lease_lost: ") || string(r.Body) != "stale" || len(r.Headers) != 0 {
		t.Errorf("return %+v", r)
	}
	s.lost.Store(false)
	if !confirm(t, ch, s.deferred(ch, "again")) {
		t.Fatal("again is nacked")
	}
	var got []string
	for _, m := range s.await(2) {
		got = append(got, string(m.Body))
	}
	if !slices.Equal(got, []string{"first", "again"}) {
		t.Errorf("at the broker: %v", got)
	}
	s.requireCommitsEnded()
}

func TestRefusalWithoutConfirmsClosesTheChannelOnly(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	conn, ch := s.worker()
	other, err := conn.Channel()
	require.NoError(t, err)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, s.send(ch, "first"))
	s.await(1)
	s.lost.Store(true)
	require.NoError(t, s.send(ch, "stale"))
	e := <-closed
	if e == nil || e.Code != 403 || !strings.HasPrefix(e.Reason, "ACCESS_REFUSED - lease_lost: ") {
		t.Fatalf("closed with %v", e)
	}
	s.lost.Store(false)
	require.NoError(t, s.send(other, "other"))
	if got := s.await(1); string(got[0].Body) != "other" {
		t.Errorf("at the broker: %s", got[0].Body)
	}
	// The number of the closed channel is used again.
	for range 3 {
		again, err := conn.Channel()
		require.NoError(t, err)
		s.lost.Store(true)
		closed := again.NotifyClose(make(chan *amqp091.Error, 1))
		require.NoError(t, s.send(again, "stale"))
		if e := <-closed; e == nil || e.Code != 403 {
			t.Fatalf("closed with %v", e)
		}
		s.lost.Store(false)
	}
	last, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, s.send(last, "last"))
	if got := s.await(1); string(got[0].Body) != "last" {
		t.Errorf("at the broker: %s", got[0].Body)
	}
	s.requireCommitsEnded()
}

func TestRefusalInsideADelivery(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{gate: lostGate()})
	w, b := s.starts()
	w.put(openFrame(1))
	w.until(wire.ChannelOpenOK)
	b.put(deliverFrame(1), headerFrame(1, 20), bodyFrame(1, 10))
	w.until(wire.BasicDeliver)
	w.next()
	w.next()
	w.put(publishFrames(1, "", "q", []byte("stale")))
	b.until(wire.ChannelClose)
	// The worker gets the rest of the delivery. Later frames of the channel are dropped.
	b.put(bodyFrame(1, 10), deliverFrame(1), headerFrame(1, 5), bodyFrame(1, 5), closeOKFrame(1))
	if f := w.next(); f.Type() != wire.FrameBody {
		t.Errorf("frame of type %d, want the rest of the delivery", f.Type())
	}
	f := w.next()
	if f.Method() != wire.ChannelClose {
		t.Fatalf("method %d, want the refusal", f.Method())
	}
	refusal(t, f, 403, "ACCESS_REFUSED - lease_lost")
	w.put(closeOKFrame(1), openFrame(1))
	w.until(wire.ChannelOpenOK)
}

// TestRefusalHasOneCorrelationID: the worker, the log and the audit know a refused publish by
// the same id, and the log says where the message was to go.
func TestRefusalHasOneCorrelationID(t *testing.T) {
	t.Parallel()
	logged, lines := observer.New(zap.InfoLevel)
	results := make(chan fence.WriteResult, 1)
	s := newSetup(t, func(o *Options) {
		o.Logger = zap.New(logged)
		o.OnResult = func(v fence.WriteResult) { results <- v }
	})
	s.lost.Store(true)
	_, ch := s.worker()
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, s.send(ch, "refused"))
	told, audited := <-closed, <-results
	if told == nil || audited.Correlation == "" || !strings.Contains(told.Reason, audited.Correlation) {
		t.Fatalf("the worker was told %v, the audit %+v", told, audited)
	}
	refusals := lines.FilterMessage("refused a publish").All()
	if len(refusals) != 1 {
		t.Fatalf("logged %+v", refusals)
	}
	if f := refusals[0].ContextMap(); f["correlation_id"] != audited.Correlation || f["exchange"] != "" || f["routing_key"] != s.queue {
		t.Errorf("logged %+v", f)
	}
}

func TestLongRefusalIsCutBeforeItsCorrelationID(t *testing.T) {
	t.Parallel()
	for length := 190; length < 260; length++ {
		text := refusalText("ACCESS_REFUSED", &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Detail: strings.Repeat("x", length)}, "corr_1")
		require.Len(t, text, min(255, length+len("ACCESS_REFUSED - policy_denied:  (corr_1)")))
		require.True(t, strings.HasSuffix(text, "x (corr_1)"), text)
	}
}

func TestLibrariesThatMisreadAReturnGetOnlyTheNack(t *testing.T) {
	t.Parallel()
	for product, want := range map[string][2]bool{
		"aiormq": {true, true}, "AMQPStorm": {true, true}, "rabbitpy": {true, true}, "php-amqp extension": {true, false}, "pika": {},
	} {
		require.Equal(t, want, [2]bool{misreadsReturns(product, false), misreadsReturns(product, true)}, "%s, without and with mandatory", product)
	}
}
