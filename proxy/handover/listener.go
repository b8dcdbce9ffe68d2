package handover

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"
)

const (
	// maxPendingConns limits how many connections a paused listener holds. Beyond the limit, the
	// oldest connection is closed.
	maxPendingConns = 1000
	// pollInterval is how often the handover checks whether a connection has been accepted or
	// closed.
	pollInterval = time.Millisecond
)

// pausableListener is a listener for worker connections that can be paused. While paused, it
// accepts connections but holds them unread, until it is known which of them belong to the new
// worker.
type pausableListener struct {
	net.Listener
	// allow is called before each connection is passed to the server. If it returns false, the
	// connection is closed.
	allow func() bool

	out  chan acceptResult
	quit chan struct{}
	once sync.Once

	mu      sync.Mutex
	paused  bool
	pending []net.Conn
	// delivered counts the results passed to the server, and acceptCalls counts the server's calls
	// to Accept. The server registers each connection before it calls Accept again, so acceptCalls
	// > delivered means that it has registered them all.
	delivered, acceptCalls int
}

// acceptResult holds the return values of the wrapped listener's Accept method.
type acceptResult struct {
	conn net.Conn
	err  error
}

// newPausableListener wraps ln in a listener that is initially not paused. The caller must start
// the listener's run method.
func newPausableListener(ln net.Listener, allow func() bool) *pausableListener {
	return &pausableListener{Listener: ln, allow: allow, out: make(chan acceptResult), quit: make(chan struct{})}
}

// Accept implements [net.Listener].
func (l *pausableListener) Accept() (net.Conn, error) {
	l.mu.Lock()
	l.acceptCalls++
	l.mu.Unlock()
	select {
	case a := <-l.out:
		return a.conn, a.err
	case <-l.quit:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *pausableListener) Close() error {
	l.once.Do(func() { close(l.quit) })
	return l.Listener.Close()
}

// run accepts connections from the wrapped listener until Close is called. It then closes any
// connections that are still held.
func (l *pausableListener) run() {
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, c := range l.pending {
			_ = c.Close()
		}
		l.pending = nil
	}()
	for {
		c, err := l.Listener.Accept()
		select {
		case <-l.quit:
			if c != nil {
				_ = c.Close()
			}
			return
		default:
		}
		if l.holdIfPaused(c) {
			continue
		}
		if !l.deliver(acceptResult{c, err}) {
			return
		}
	}
}

// holdIfPaused adds c to the pending connections and returns true if the listener is paused.
// Otherwise it returns false, and the caller must deliver the result of Accept to the server. c is
// nil if Accept failed, and errors are never held.
func (l *pausableListener) holdIfPaused(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c == nil || !l.paused {
		l.delivered++
		return false
	}
	l.pending = append(l.pending, c)
	if len(l.pending) > maxPendingConns {
		_ = l.pending[0].Close()
		l.pending = l.pending[1:]
	}
	return true
}

// deliver passes a connection or an Accept error to the server. It returns false if the listener
// has been closed.
func (l *pausableListener) deliver(a acceptResult) bool {
	if a.conn != nil && !l.allow() {
		_ = a.conn.Close()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.delivered--
		return true
	}
	select {
	case l.out <- a:
		return true
	case <-l.quit:
		if a.conn != nil {
			_ = a.conn.Close()
		}
		return false
	}
}

// pause makes the listener hold new connections instead of passing them to the server. It blocks
// until the server has registered every connection that was already passed to it.
func (l *pausableListener) pause(ctx context.Context) error {
	return l.await(ctx, func() bool {
		l.paused = true
		return l.acceptCalls > l.delivered
	})
}

// resume unpauses the listener. It passes each held connection to the server if keep returns true
// for it, and closes the rest.
func (l *pausableListener) resume(keep func(net.Conn) bool) {
	l.mu.Lock()
	all := l.pending
	l.pending, l.paused = nil, false
	var kept []net.Conn
	for _, c := range all {
		if keep(c) {
			kept = append(kept, c)
		} else {
			_ = c.Close()
		}
	}
	l.delivered += len(kept)
	l.mu.Unlock()
	for _, c := range kept {
		if !l.deliver(acceptResult{c, nil}) {
			return
		}
	}
}

// drainAcceptQueue blocks until the paused listener has accepted every connection that was
// established before the call. To detect that, it dials the listener itself and waits for its own
// connection, since the kernel's accept queue is first in, first out.
func (l *pausableListener) drainAcceptQueue(ctx context.Context) error {
	at, err := dialAddress(l.Addr())
	if err != nil {
		return err
	}
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", at)
	if err != nil {
		return fmt.Errorf("connect to the sidecar's own listener: %w", err)
	}
	defer func() { _ = c.Close() }()
	return l.await(ctx, func() bool {
		for i, o := range l.pending {
			if o.RemoteAddr().String() == c.LocalAddr().String() {
				_ = o.Close()
				l.pending = append(l.pending[:i], l.pending[i+1:]...)
				return true
			}
		}
		return false
	})
}

// await polls met until it returns true, the listener is closed, or ctx is done. It holds l.mu
// while calling met.
func (l *pausableListener) await(ctx context.Context, met func() bool) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		l.mu.Lock()
		ok := met()
		l.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-tick.C:
		case <-l.quit:
			return net.ErrClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// httpConns tracks the open connections of an HTTP server.
type httpConns struct {
	mu    sync.Mutex
	conns map[net.Conn]bool
}

// trackState implements the [http.Server.ConnState] hook. The server reports a connection as closed
// only after the connection's last handler has returned.
func (r *httpConns) trackState(c net.Conn, s http.ConnState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch s {
	case http.StateNew:
		r.conns[c] = true
	case http.StateClosed, http.StateHijacked:
		delete(r.conns, c)
	case http.StateActive, http.StateIdle:
	}
}

// closeAll closes all tracked connections and waits for their handlers to return. The listener must
// be paused for the duration of the call.
func (r *httpConns) closeAll(ctx context.Context) error {
	r.mu.Lock()
	for c := range r.conns {
		_ = c.Close()
	}
	r.mu.Unlock()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		r.mu.Lock()
		left := len(r.conns)
		r.mu.Unlock()
		if left == 0 {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// dialAddress returns the address for dialing a local listener. It replaces a wildcard address with
// the loopback address.
func dialAddress(a net.Addr) (string, error) {
	host, port, err := net.SplitHostPort(a.String())
	if err != nil {
		return "", err
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
		if ip.To4() == nil {
			host = "::1"
		}
	}
	return net.JoinHostPort(host, port), nil
}
