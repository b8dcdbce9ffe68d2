package rabbit

import (
	"fmt"
	"io"
	"net"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxConnRefusals limits how many connections over the connection limit can be sent an error at the
// same time. Any others are closed immediately.
const maxConnRefusals = 256

// refuseConnection tells a worker that the sidecar has too many connections. It sends connection.close instead of connection.start,
// as [conn.reportUnreachable] does.
func (s *Server) refuseConnection(client net.Conn) {
	defer func() { _ = client.Close() }()
	_ = client.SetDeadline(time.Now().Add(linger))
	if _, err := io.ReadFull(client, make([]byte, len(wire.ProtocolHeader))); err != nil {
		return
	}
	if s.needsConnectionStart.Load() {
		upstream.Reset(client)
		return
	}
	text := fmt.Sprintf("CONNECTION_FORCED - %s: the sidecar has reached its limit of %d connections (FENCERIDER_AMQP_MAX_CONNECTIONS)",
		leaseclient.CodeRateLimited, s.opts.MaxConnections)
	_, _ = client.Write(wire.Close{Code: amqp091.ConnectionForced, Text: text}.Append(nil, 0, wire.ConnectionClose))
	drainClient(client, clientQueueHard, linger)
}
