package rabbit

import (
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TestMessageThatTheBrokerRefusesIsNotSettled publishes a message that the broker refuses, between two good ones.
// The commit of the refused message has ended when the worker hears of the refusal. The others may
// be settled.
func TestMessageThatTheBrokerRefusesIsNotSettled(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		exchange string
		message  amqp091.Publishing
		code     int
	}{
		"missing exchange":   {"no-such-exchange", amqp091.Publishing{}, 404},
		"internal exchange":  {"fencerider-test-internal", amqp091.Publishing{}, 403},
		"invalid expiration": {"", amqp091.Publishing{Expiration: "soon"}, 406},
		"foreign user":       {"", amqp091.Publishing{UserId: "somebody"}, 406},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSetup(t)
			require.NoError(t, s.direct.ExchangeDeclare("fencerider-test-internal", "fanout", false, true, true, false, nil))
			require.NoError(t, s.direct.ExchangeBind("fencerider-test-internal", "", "amq.fanout", false, nil))
			_, ch := s.worker()
			closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
			require.NoError(t, s.send(ch, "before"))
			c.message.Body = []byte("refused")
			require.NoError(t, ch.PublishWithContext(t.Context(), c.exchange, s.queue, false, false, c.message))
			_ = s.send(ch, "after")
			if e := <-closed; e == nil || e.Code != c.code {
				t.Fatalf("closed with %v, want %d", e, c.code)
			}
			s.requireCommitsEnded()
			abandoned := s.gate.Abandoned()
			for _, batch := range s.gate.Begun() {
				for _, cm := range batch {
					_, m, err := settle.DecodePayload(cm.Effect)
					require.NoError(t, err)
					o, _ := s.gate.Outcome(cm.ID)
					if refused := string(m.Body) == "refused"; refused != (o == leaseclient.OutcomeRefused) || refused && slices.Contains(abandoned, cm.ID) {
						t.Errorf("%s ended as %s, abandoned: %v", m.Body, o, slices.Contains(abandoned, cm.ID))
					}
				}
			}
		})
	}
}

// TestCloseTextNamesTheRefusedMessage checks that the texts of RabbitMQ's versions name the right messages.
func TestCloseTextNamesTheRefusedMessage(t *testing.T) {
	t.Parallel()
	message := func(exchange, key string, mod func(f *fields)) *settle.Message {
		f := fields{}
		if mod != nil {
			mod(&f)
		}
		p := &settle.Message{Raw: f.encode(), Body: []byte("12345")}
		p.Exchange, p.RoutingKey = exchange, key
		var err error
		p.Props, err = wire.ParseProperties(p.Raw)
		require.NoError(t, err)
		return p
	}
	plain, other := message("pay", "a.b", nil), message("pays", "a.bc", nil)
	for _, c := range []struct {
		code     uint16
		text     string
		yes, not *settle.Message
	}{
		{404, "NOT_FOUND - no exchange 'pay' in vhost '/'", plain, other},
		{403, "ACCESS_REFUSED - access to exchange 'pay' in vhost '/' refused for user 'u'", plain, other},
		{403, "ACCESS_REFUSED - write access to exchange 'pay' in vhost '/' refused for user 'u'", plain, other},
		{403, "ACCESS_REFUSED - write access to exchange 'amq.default' in vhost '/' refused for user 'u'", message("", "q", nil), plain},
		{403, "ACCESS_REFUSED - access to topic 'a.b' in exchange 'pay' in vhost '/' refused for user 'u'", plain, message("pay", "a", nil)},
		{403, "ACCESS_REFUSED - write access to topic 'a.b' in exchange 'pay' in vhost '/' refused for user 'u'", plain, message("p", "a.b", nil)},
		{403, "ACCESS_REFUSED - cannot publish to internal exchange 'pay' in vhost '/'", plain, other},
		{406, "PRECONDITION_FAILED - message size 5 is larger than configured max size 4", plain, &settle.Message{Body: []byte("1234")}},
		{
			406, "PRECONDITION_FAILED - invalid expiration 'soon': {leftover_string,\"soon\"}",
			message("", "q", func(f *fields) { f.expiration = "soon" }), message("", "q", func(f *fields) { f.expiration = "5" }),
		},
		{
			406, "PRECONDITION_FAILED - user_id property set to 'me' but authenticated user was 'you'",
			message("", "q", func(f *fields) { f.userID = "me" }), message("", "q", func(f *fields) { f.userID = "you" }),
		},
	} {
		is := refusedBy(wire.Close{Code: c.code, Text: c.text, Method: wire.BasicPublish})
		if is == nil || !is(c.yes) || is(c.not) {
			t.Errorf("%q does not tell the messages apart", c.text)
		}
	}
	for _, text := range []string{"", "PRECONDITION_FAILED", "PRECONDITION_FAILED - a plugin says no", "PRECONDITION_FAILED - " + strings.Repeat("x", 200)} {
		if refusedBy(wire.Close{Code: 406, Text: text}) != nil {
			t.Errorf("%q names a message", text)
		}
	}
}

// fields are two properties of a message.
type fields struct{ expiration, userID string }

// encode writes a property list.
func (f fields) encode() []byte {
	out := []byte{0, 0}
	if f.expiration != "" {
		out[0] |= 1
		out = wire.AppendShort(out, f.expiration)
	}
	if f.userID != "" {
		out[1] |= 1 << 4
		out = wire.AppendShort(out, f.userID)
	}
	return out
}
