package rabbitmq

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
)

// newBrokerForManyQueues uses Debian's wrapper where it can, because the wrapper joins all of its
// arguments into one.
func newBrokerForManyQueues(t *testing.T) *realBroker {
	t.Helper()
	b := newRealBroker(t)
	if _, err := os.Stat("/usr/sbin/rabbitmqctl"); err == nil && os.Getuid() == 0 {
		b.control.Environ = append(b.control.Environ, "FENCERIDER_TEST_WRAPPER=1")
	}
	return b
}

func TestKeepTakesMoreNamesThanFitInAnArgument(t *testing.T) {
	t.Parallel()
	b := newBrokerForManyQueues(t)
	vhost := rand.Text()
	require.NoError(t, b.control.run(t.Context(), "", ignore, "add_vhost", vhost))
	t.Cleanup(func() { assert.NoError(t, b.control.run(context.Background(), "", ignore, "delete_vhost", vhost)) })
	// Long names fill the argument with few queues, which RabbitMQ creates faster.
	var queues []string
	for i := range 100 {
		queues = append(queues, fmt.Sprint(strings.Repeat("q", 200), i))
	}
	_, err := b.control.call(t.Context(), vhost, `[rabbit_amqqueue:declare(Resource(queue, N), true, false, [], none, Actor) || N <- `+
		erlangList(queues)+`]`)
	require.NoError(t, err)

	output, err := b.keepIn(vhost, queues...)

	require.NoError(t, err)
	assert.Equal(t, len(queues), strings.Count(output, "bound to the queue"))
}

func TestDryRunOfKeepTakesThousandsOfQueues(t *testing.T) {
	t.Parallel()
	b := newBrokerForManyQueues(t)
	var queues []string
	for i := range 2000 {
		queues = append(queues, fmt.Sprint("tenant-", i, ".orders.", rand.Text()[:8]))
	}
	var out strings.Builder

	err := Broker{Admin: b.control, Log: change.Log{Out: &out, DryRun: true}}.Prepare(t.Context(), Spec{VHost: "/", JobQueues: queues})

	require.NoError(t, err)
	assert.Equal(t, len(queues), strings.Count(out.String(), "bound to the queue"))
}

func TestTemporaryUserTakesMoreThanAThousandQueues(t *testing.T) {
	t.Parallel()
	b := newBrokerForManyQueues(t)
	var routes []QueuePair
	for i := range 1400 {
		routes = append(routes, QueuePair{Queue: fmt.Sprint("tenant-", i, ".", rand.Text()[:8])})
	}
	routes = append(routes, QueuePair{Queue: b.queue})
	b.declare(b.queue, nil)
	b.declare(b.dead, nil)
	// The names of these exchanges don't fit in a pattern beside those of the queues.
	var exchange string
	for i := range 20 {
		exchange = fmt.Sprint(b.queue, strings.Repeat("x", 200), i)
		require.NoError(t, b.ExchangeDeclare(exchange, "fanout", false, true, false, false, nil))
		require.NoError(t, b.QueueBind(b.queue, "", exchange, false, nil))
	}

	u, _, err := b.control.CreateUser(t.Context(), "/", routes...)

	require.NoError(t, err)
	assert.NoError(t, b.as(u, reads(b.dead)))
	assert.ErrorContains(t, b.as(u, reads(b.queue)), "ACCESS_REFUSED")
	assert.NoError(t, b.as(u, func(ch *amqp091.Channel) error { return ch.Publish(exchange, "", false, false, amqp091.Publishing{}) }))
	b.assertLength(b.queue, 1)
	require.NoError(t, u.Delete(t.Context()))
}
