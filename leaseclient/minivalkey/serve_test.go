package minivalkey

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2/proto"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// serve starts a server, and returns a function that connects to it.
func serve(t *testing.T) (connect func() *proto.Client) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- Serve(ctx, l) }()
	t.Cleanup(func() {
		stop()
		assert.NoError(t, <-ended)
	})
	return func() *proto.Client {
		c, err := proto.Dial(l.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
}

func do(t *testing.T, c *proto.Client, command ...string) string {
	t.Helper()
	reply, err := c.Do(command...)
	require.NoError(t, err)
	return reply
}

func TestSubscriberThatDoesNotReadIsDropped(t *testing.T) {
	connect := serve(t)
	suspended, active := connect(), connect()
	do(t, suspended, "SUBSCRIBE", "notices")

	const mostMessages = 1000
	message := strings.Repeat("x", 1<<20)
	for sent := 0; do(t, active, "PUBLISH", "notices", message) != proto.Int(0); sent++ {
		require.Less(t, sent, mostMessages, "the subscriber stays")
	}
}

func TestKeysExpire(t *testing.T) {
	c := serve(t)()
	do(t, c, "SET", "short", "x", "PX", "1")
	do(t, c, "SET", "long", "x", "EX", "3600")

	for limit := time.Now().Add(time.Minute); do(t, c, "EXISTS", "short") != proto.Int(0); {
		require.True(t, time.Now().Before(limit), "the key stays")
	}
	assert.Equal(t, proto.Int(1), do(t, c, "EXISTS", "long"))
}
