package rabbit

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence/policy"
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
