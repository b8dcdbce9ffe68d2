package e2e

import (
	"net"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestUnfencedMessageOnASlowLinkOutlastsItsPublisher(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(false)
	link, address := harness.Link(t, w.AMQP)
	s := w.Start("plain", "FENCERIDER_AMQP_URL="+address)
	s.Ready()
	socket, err := net.Dial("tcp", s.AMQP)
	require.NoError(t, err)
	dial := func(string, string) (net.Conn, error) { return socket, nil }
	conn, err := amqp091.DialConfig(w.AMQP.String(), amqp091.Config{Dial: dial, Heartbeat: time.Minute})
	require.NoError(t, err)
	publisher, err := conn.Channel()
	require.NoError(t, err)

	link.Slow(32<<10, 125*time.Millisecond) // the message takes 8 s, which is longer than a heartbeat
	require.NoError(t, publisher.Publish("", w.Queue, false, false, amqp091.Publishing{Body: make([]byte, 2*mib)}))
	require.NoError(t, socket.Close())

	leasetest.Eventually(t, "the message arrives", func() bool { return w.Waiting(w.Queue) == 1 })
}
