package operations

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
	s.WaitReady()
	publisher, socket := publisherWithSocket(t, s)

	link.Throttle(32<<10, 125*time.Millisecond) // the message takes 8 s, which is longer than a heartbeat
	require.NoError(t, publisher.Publish("", w.Queue, false, false, amqp091.Publishing{Body: make([]byte, 2*harness.MiB)}))
	require.NoError(t, socket.Close())

	leasetest.Eventually(t, "the message arrives", func() bool { return w.QueueDepth(w.Queue) == 1 })
}

func TestUnfencedMessageOnASlowLinkDelaysNoShutdown(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(false)
	link, address := harness.Link(t, w.AMQP)
	s := w.Start("plain", "FENCERIDER_AMQP_URL="+address, "FENCERIDER_DRAIN_TIMEOUT=5m", "FENCERIDER_SHUTDOWN_TIMEOUT=10m")
	s.WaitReady()
	publisher, socket := publisherWithSocket(t, s)

	onItsWay := link.Seen("last words")
	link.Throttle(1<<10, 250*time.Millisecond) // the message takes two minutes
	defer link.Throttle(0, 0)
	require.NoError(t, publisher.Publish("", w.Queue, false, false, amqp091.Publishing{Type: "last words", Body: make([]byte, harness.MiB/2)}))
	require.NoError(t, socket.Close())
	require.True(t, harness.WaitForSignal(onItsWay), "the message is on its way")

	s.Stop() // fails after 40 s
}

// publisherWithSocket returns a channel without confirms, and the socket of its connection.
func publisherWithSocket(t *testing.T, s *harness.Sidecar) (*amqp091.Channel, net.Conn) {
	t.Helper()
	socket, err := net.Dial("tcp", s.AMQP)
	require.NoError(t, err)
	dial := func(string, string) (net.Conn, error) { return socket, nil }
	conn, err := amqp091.DialConfig(s.World.AMQP.String(), amqp091.Config{Dial: dial, Heartbeat: time.Minute})
	require.NoError(t, err)
	publisher, err := conn.Channel()
	require.NoError(t, err)
	return publisher, socket
}
