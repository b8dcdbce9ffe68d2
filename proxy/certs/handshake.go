package certs

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"time"
)

// RefusalTimeout is how long a periodic health check waits after the TLS handshake to see whether
// the server refuses the client certificate.
const RefusalTimeout = 300 * time.Millisecond

// Handshake performs a TLS client handshake on c, and checks that the server accepts the client
// certificate. The server's refusal may arrive only after the client has finished its side of the
// handshake, so Handshake waits for an alert until wait has elapsed or ctx's deadline has passed.
// It must be used only with protocols in which the client sends first, because it discards a byte
// that the server sends during the wait.
func Handshake(ctx context.Context, c net.Conn, config *tls.Config, wait time.Duration) (net.Conn, error) {
	t := tls.Client(c, config)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	end := time.Now().Add(wait)
	if limit, ok := ctx.Deadline(); ok && limit.Before(end) {
		end = limit
	}
	if err := t.SetReadDeadline(end); err != nil {
		return nil, err
	}
	if _, err := t.Read(make([]byte, 1)); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	}
	return t, nil
}
