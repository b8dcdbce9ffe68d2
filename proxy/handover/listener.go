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
	// maxPendingConns bounds the connections that wait, unread, while a listener is paused. The oldest are closed first.
	maxPendingConns = 1000
	// pollInterval is the pause between two looks whether a connection was accepted.
	pollInterval = time.Millisecond
)

// pausableListener is a listener for workers. While it is paused, connections are accepted and wait outside, unread, until it is known
// which of them belong to the new worker.
type pausableListener struct {
	net.Listener
	// allow is called before a connection is handed to its server. A connection that it
	// refuses is closed.
	allow func() bool

	out  chan acceptResult
	quit chan struct{}
	once sync.Once

	mu      sync.Mutex
	paused  bool
	pending []net.Conn
	// delivered counts the connections that were handed to the server, and asked the server's calls of Accept. When the server
	// calls Accept again, it has registered all earlier connections.
	delivered, acceptCalls int
}

// acceptResult is a result of Accept of the wrapped listener.
type acceptResult struct {
	conn net.Conn
	err  error
}

// newPausableListener returns a listener that is not paused. Its run must be started.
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

// run accepts connections until the listener is closed for good.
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

// holdIfPaused keeps a connection outside while the listener is paused. It returns false when the caller must hand over the result of Accept. c is nil
// when that is an error.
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

// deliver gives one connection to the server. It reports false when the server has ended.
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

// pause lets new connections wait outside. When it returns, the server knows every connection that was handed
// to it.
func (l *pausableListener) pause(ctx context.Context) error {
	return l.await(ctx, func() bool {
		l.paused = true
		return l.acceptCalls > l.delivered
	})
}

// resume ends the pause. Of the connections outside, the server gets those for which keep returns true. The others are closed.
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

// drainAcceptQueue returns when all connections that were made until now wait outside. It makes a connection of its own: the kernel hands
// connections over in their order, so the own one arrives after the others.
func (l *pausableListener) drainAcceptQueue(ctx context.Context) error {
	at, err := dialAddress(l.Addr())
	if err != nil {
		return err
	}
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", at)
	if err != nil {
		return fmt.Errorf("connect to the own listener: %w", err)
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

// await polls a condition under the mutex until it is true.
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

// httpConns tracks the connections of an HTTP server.
type httpConns struct {
	mu    sync.Mutex
	conns map[net.Conn]bool
}

// trackState is the server's [http.Server.ConnState]. A connection is closed to the server when
// its last handler has returned.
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

// closeAll closes all connections, and returns when none of their requests is still being processed. The listener must be paused
// meanwhile.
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

// dialAddress is where this machine reaches a listener of its own.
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
