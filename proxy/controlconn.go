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

// controlConn is a connection of the control socket. Leases can be bound to it. It implements [leases.Conn].
type controlConn struct {
	net.Conn
	onClose func(leases.Conn)
	// hasBoundLease is set if a lease is bound to the connection, which then has no idle timeout.
	hasBoundLease atomic.Bool
	// idle is set if the next read deadline is the idle timeout. All other deadlines must apply, or the
	// server could neither time out a stalled request nor shut down.
	idle atomic.Bool
	// closed is set when the connection was closed.
	closed atomic.Bool
}

// controlListener is the listener of the control socket.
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

// SetReadDeadline ignores the idle timeout if a lease is bound to the connection.
func (c *controlConn) SetReadDeadline(t time.Time) error {
	if c.idle.Swap(false) && c.hasBoundLease.Load() {
		t = time.Time{}
	}
	return c.Conn.SetReadDeadline(t)
}

// Ended implements [leases.Conn].
func (c *controlConn) Ended() bool { return c.closed.Load() }

// Close ends the leases that are bound to this connection alone.
func (c *controlConn) Close() error {
	if !c.closed.Swap(true) {
		c.onClose(c)
	}
	return c.Conn.Close()
}

// trackIdle notes that a connection is idle. The server sets its deadline next.
func trackIdle(c net.Conn, s http.ConnState) {
	if t, ok := c.(*controlConn); ok && s == http.StateIdle {
		t.idle.Store(true)
	}
}

type connKey struct{}

// withConn is the context of a connection's requests.
func withConn(ctx context.Context, c net.Conn) context.Context {
	peer := workers.PeerOf(c)
	if t, ok := c.(*controlConn); ok {
		peer = workers.PeerWithUID(peerUID(t.Conn))
	}
	return workers.WithPeer(context.WithValue(ctx, connKey{}, c), peer)
}
