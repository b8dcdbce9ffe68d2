package proxy

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/workers"
)

// controlConn is a client connection to the control socket. It implements [leases.Conn], so a
// client can bind a lease to the lifetime of the connection.
type controlConn struct {
	net.Conn
	onClose func(leases.Conn)
	// hasBoundLease is set once a lease has been bound to the connection. The idle timeout no
	// longer applies from then on.
	hasBoundLease atomic.Bool
	// idle is set when the HTTP server is about to apply its idle timeout by calling
	// SetReadDeadline. The connection may ignore only that deadline. The server needs the other
	// deadlines to time out a stalled request and to shut down.
	idle atomic.Bool
	// closed is set once Close has been called.
	closed atomic.Bool
}

// controlListener wraps the control socket's listener so that it returns each connection as a
// [controlConn].
type controlListener struct {
	net.Listener
	onClose func(leases.Conn)
}

// Accept implements [net.Listener].
func (l controlListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &controlConn{Conn: c, onClose: l.onClose}, nil
}

// SetReadDeadline implements [net.Conn]. It ignores the HTTP server's idle timeout if a lease is
// bound to the connection.
func (c *controlConn) SetReadDeadline(t time.Time) error {
	if c.idle.Swap(false) && c.hasBoundLease.Load() {
		t = time.Time{}
	}
	return c.Conn.SetReadDeadline(t)
}

// Ended implements [leases.Conn].
func (c *controlConn) Ended() bool { return c.closed.Load() }

// Close closes the connection, and releases the leases that are bound to it and to no other
// connection.
func (c *controlConn) Close() error {
	if !c.closed.Swap(true) {
		c.onClose(c)
	}
	return c.Conn.Close()
}

// trackIdle is an HTTP ConnState hook that marks a control connection as idle. The HTTP server
// calls it just before it sets the idle timeout as the read deadline.
func trackIdle(c net.Conn, s http.ConnState) {
	if t, ok := c.(*controlConn); ok && s == http.StateIdle {
		t.idle.Store(true)
	}
}

type connKey struct{}

// withConn is an HTTP ConnContext hook that adds the connection and the identity of its peer to the
// context of each request.
func withConn(ctx context.Context, c net.Conn) context.Context {
	peer := workers.PeerOf(c)
	if t, ok := c.(*controlConn); ok {
		peer = workers.PeerWithUID(peerUID(t.Conn))
	}
	return workers.WithPeer(context.WithValue(ctx, connKey{}, c), peer)
}
