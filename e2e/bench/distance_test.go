package bench

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// withLatency returns the URL of a relay that adds a delay to each round trip to a server. Without a delay there is no relay.
func withLatency(b *testing.B, server *url.URL, delay time.Duration) *url.URL {
	if delay == 0 {
		return server
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	// The relay must outlast the cleanups of its clients.
	ctx, cancel := context.WithCancel(context.WithoutCancel(b.Context()))
	var relays sync.WaitGroup
	b.Cleanup(func() {
		cancel()
		_ = listener.Close()
		relays.Wait()
	})
	relays.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { _ = client.Close() })
			relays.Go(func() { relayWithDelay(client, server.Host, delay) })
		}
	})
	relay := *server
	relay.Host = listener.Addr().String()
	return &relay
}

// relayWithDelay serves one connection. Like a network, it delays each packet of the server without holding back the next one.
func relayWithDelay(client net.Conn, address string, delay time.Duration) {
	var directions sync.WaitGroup
	defer directions.Wait()
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	directions.Go(func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	})
	inFlight := make(packets, 1024)
	directions.Go(func() {
		_, _ = io.Copy(inFlight, server)
		close(inFlight)
	})
	for p := range inFlight {
		time.Sleep(delay - time.Since(p.sent))
		_, _ = client.Write(p.data) // the other direction notices a closed client
	}
}

type packet struct {
	sent time.Time
	data []byte
}

// packets is a writer that notes the time of each write.
type packets chan packet

func (p packets) Write(data []byte) (int, error) {
	p <- packet{time.Now(), bytes.Clone(data)}
	return len(data), nil
}
