package deadletters

import (
	"io"
	"net"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// brokerOffering starts a fake broker that offers a frame size, and accepts one login.
func brokerOffering(t *testing.T, frameMax uint32) *upstream.Broker {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		replies := wire.AppendMethod(nil, 0, wire.ConnectionStart, nil)
		replies = wire.Tune{FrameMax: frameMax}.Append(replies, wire.ConnectionTune)
		replies = wire.AppendMethod(replies, 0, wire.ConnectionOpenOK, nil)
		replies = wire.AppendMethod(replies, channel, wire.ChannelOpenOK, nil)
		_, _ = conn.Write(wire.AppendMethod(replies, channel, wire.ConfirmSelectOK, nil))
		_, _ = io.Copy(io.Discard, conn)
	}()
	broker, err := upstream.New(&url.URL{Scheme: "amqp", Host: listener.Addr().String()}, nil, nil)
	require.NoError(t, err)
	return broker
}

// A job's properties must fit in one frame, so a smaller frame size would keep jobs from being
// resent that the broker accepts.
func TestLoginAcceptsTheFrameSizeOfTheBroker(t *testing.T) {
	const unlimited = 0
	for offered, want := range map[uint32]int{8 << 10: 8 << 10, 1 << 20: 1 << 20, unlimited: maxProperties} {
		client, err := Login{Broker: brokerOffering(t, offered)}.logIn(t.Context())

		require.NoError(t, err)
		assert.Equal(t, want, client.FrameMax)
		require.NoError(t, client.Close())
	}
}
