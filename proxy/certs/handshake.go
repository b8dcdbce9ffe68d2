package certs

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"time"
)

// RefusalTimeout is how long a check that is repeated waits for a server to refuse a certificate.
const RefusalTimeout = 300 * time.Millisecond

// Handshake begins TLS on a connection to a server that says nothing before it is spoken to. The
// server can refuse the client's certificate only after the client's half of the handshake is done,
// so Handshake waits for a refusal, until the time is over or the context ends.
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
