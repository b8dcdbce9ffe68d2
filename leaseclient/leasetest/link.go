// Package leasetest supports tests of leases. It has a link to a server that can be
// cut at a chosen moment, an in-memory server, and a manual clock. Production code
// must never import it. It may change with any version: other programs must not import
// it.
package leasetest

import (
	"bytes"
	"context"
	"crypto/tls"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Link is a TCP relay in front of a real server. It can drop, hold or slow down
// traffic, or cut all connections. It is safe for concurrent use.
type Link struct {
	addr string
	dial func(target string) (net.Conn, error)
	wg   sync.WaitGroup
	// requests and answers are read-locked during each write in their direction, so a
	// write lock holds the traffic back.
	requests, replies sync.RWMutex

	mu     sync.Mutex
	target string
	// conns has the open connections. The value is true for a stranded one, whose
	// traffic is dropped.
	conns map[net.Conn]bool
	// chunkSize is the number of bytes that pass after each pause. Zero means no limit.
	chunkSize   int
	pause       time.Duration
	dropReplies bool
	down        bool
	closed      bool
	// A request that contains dropReplyText loses its reply. A request that contains take is
	// dropped.
	dropReplyText, dropRequestText []byte
	// failIn counts down to the request that fails. If lose is set, only its reply is
	// lost.
	failIn int
	lose   bool
	// late applies to the next request that contains its text.
	late *LateRequest
	// seen is closed when a request contains awaited.
	awaited []byte
	seen    chan struct{}
	// sent has the requests of each connection. It is nil until Record is called.
	sent map[net.Conn][]byte

	droppedReplies  chan struct{}
	droppedRequests chan struct{}
	blackholed      chan struct{}
}

// NewLink relays to an address until the test ends.
func NewLink(t testing.TB, target string) *Link {
	t.Helper()
	return NewLinkAt(t, "127.0.0.1:0", target)
}

// NewLinkAt is [NewLink] with the address that clients connect to.
func NewLinkAt(t testing.TB, at, target string) *Link {
	t.Helper()
	ln, err := net.Listen("tcp", at)
	require.NoError(t, err, "listen for link")
	return serveLink(t, ln, target)
}

// NewTLSLink is [NewLink] for clients that speak TLS. The server gets the plain bytes.
func NewTLSLink(t testing.TB, target string, config *tls.Config) *Link {
	t.Helper()
	ln, err := tls.Listen("tcp", "127.0.0.1:0", config)
	require.NoError(t, err, "listen for link")
	return serveLink(t, ln, target)
}

// serveLink relays the connections of a listener.
func serveLink(t testing.TB, ln net.Listener, target string) *Link {
	l := newLink(t, target, func(target string) (net.Conn, error) { return net.DialTimeout("tcp", target, 5*time.Second) })
	l.addr = ln.Addr().String()
	l.wg.Go(func() { l.accept(ln) })
	t.Cleanup(func() { _ = ln.Close() })
	return l
}

// newLink returns a link that reaches its server through dial.
func newLink(t testing.TB, target string, dial func(string) (net.Conn, error)) *Link {
	l := &Link{target: target, dial: dial, conns: make(map[net.Conn]bool), droppedReplies: make(chan struct{}, 1024), droppedRequests: make(chan struct{}, 1024), blackholed: make(chan struct{}, 1024)}
	t.Cleanup(l.close)
	return l
}

// Addr is where clients connect.
func (l *Link) Addr() string { return l.addr }

// Dial connects a client in memory.
func (l *Link) Dial(context.Context, string) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, net.ErrClosed
	}
	client, near := net.Pipe()
	l.wg.Go(func() { l.relay(near) })
	return client, nil
}

// Seen returns a channel that is closed when a client has sent a text. Under [Link.HoldRequests] the link
// reads one more piece of each connection. A later call replaces the text.
func (l *Link) Seen(text string) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.awaited, l.seen = []byte(text), make(chan struct{})
	return l.seen
}

// Record starts to record the traffic of clients. sent returns the bytes of each
// connection that has sent any.
func (l *Link) Record() (sent func() [][]byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent = make(map[net.Conn][]byte)
	return func() [][]byte {
		l.mu.Lock()
		defer l.mu.Unlock()
		return slices.Collect(maps.Values(l.sent))
	}
}

// DropReplies passes requests on, but cuts the connection at the first byte of a
// reply. False turns this off.
func (l *Link) DropReplies(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReplies, l.dropReplyText = on, nil
}

// DroppedReplies receives one value for every reply that was lost.
func (l *Link) DroppedReplies() <-chan struct{} { return l.droppedReplies }

// DropRepliesTo is [Link.DropReplies] from the first request on that contains a
// text.
func (l *Link) DropRepliesTo(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReplyText = []byte(text)
}

// DropRequests drops the end of a request that contains text, and all later data on
// its connection, as a network with outbound packet loss does. The empty text turns
// this off for new connections.
func (l *Link) DropRequests(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropRequestText = []byte(text)
}

// FailAt fails the n-th request from now. Its connection is cut before the request is
// passed on or, with lose, when the server replies.
func (l *Link) FailAt(n int, lose bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failIn, l.lose = n, lose
}

// Failed reports whether the request of [Link.FailAt] has come.
func (l *Link) Failed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failIn == 0
}

// countRequest counts a request, and reports whether it is the one that fails, and how.
func (l *Link) countRequest() (now, lose bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failIn == 0 {
		return false, false
	}
	l.failIn--
	return l.failIn == 0, l.lose
}

// DroppedRequests receives one value for every request that [Link.DropRequests] has dropped.
func (l *Link) DroppedRequests() <-chan struct{} { return l.droppedRequests }

// HoldRequests holds back all data from clients until release is called. The
// connections stay open. Once it has returned, nothing more reaches the server. Held
// data is delivered even if its client has disconnected, as it would be from kernel
// buffers.
func (l *Link) HoldRequests() (release func()) {
	l.requests.Lock()
	return sync.OnceFunc(l.requests.Unlock)
}

// HoldReplies is [Link.HoldRequests] for replies: the server executes requests, but
// clients do not get the results.
func (l *Link) HoldReplies() (release func()) {
	l.replies.Lock()
	return sync.OnceFunc(l.replies.Unlock)
}

// Throttle passes at most portion bytes at once, with a pause before each portion. A
// portion of zero turns this off.
func (l *Link) Throttle(chunkSize int, pause time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.chunkSize, l.pause = chunkSize, pause
}

// Blackhole makes the existing connections half open: both sides see them as open, but no
// data passes. New connections work. [Link.Cut] ends this state, as a TCP reset would.
func (l *Link) Blackhole() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		l.conns[c] = true
	}
}

// Blackholed receives one value for every write on a stranded connection.
func (l *Link) Blackholed() <-chan struct{} { return l.blackholed }

// Redirect leads new connections to another server.
func (l *Link) Redirect(target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.target = target
}

// SetDown cuts all connections and refuses new ones; false ends it.
func (l *Link) SetDown(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = on
	if on {
		l.cut()
	}
}

// Cut cuts all connections once.
func (l *Link) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut()
}

// cut closes every connection. The caller holds l.mu.
func (l *Link) cut() {
	for c := range l.conns {
		_ = c.Close()
	}
}

// close ends the relay and waits for it.
func (l *Link) close() {
	l.mu.Lock()
	l.closed = true
	l.cut()
	l.mu.Unlock()
	l.wg.Wait()
}

func (l *Link) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		l.wg.Go(func() { l.relay(c) })
	}
}

// track remembers a connection so that it can be cut.
func (l *Link) track(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down || l.closed {
		_ = c.Close()
		return false
	}
	l.conns[c] = false
	return true
}

// untrackAndClose forgets and closes a connection.
func (l *Link) untrackAndClose(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
	_ = c.Close()
}

// relay carries one connection both ways.
func (l *Link) relay(client net.Conn) {
	if !l.track(client) {
		return
	}
	defer l.untrackAndClose(client)
	l.mu.Lock()
	target := l.target
	l.mu.Unlock()
	server, err := l.dial(target)
	if err != nil {
		return
	}
	if !l.track(server) {
		return
	}
	defer l.untrackAndClose(server)
	done, ended := make(chan struct{}), make(chan struct{})
	var dropReply atomic.Bool
	var late atomic.Pointer[LateRequest]
	go func() {
		defer close(done)
		if d, request := l.forwardRequests(server, client, &dropReply); d != nil {
			late.Store(d)
			d.deliver(server, client, request, ended)
		}
		_ = server.Close()
	}()
	buf := make([]byte, 32<<10)
	for {
		n, err := server.Read(buf)
		if d := late.Load(); d != nil && n > 0 {
			d.recordReply(buf[:n])
			break
		}
		if n > 0 {
			l.mu.Lock()
			drop := l.dropReplies || dropReply.Load()
			l.mu.Unlock()
			if drop {
				signal(l.droppedReplies)
				break
			}
			// When the client has gone, carry delivers the rest and closes the server's end.
			_ = l.forward(&l.replies, client, buf[:n])
		}
		if err != nil {
			break
		}
	}
	close(ended)
	_ = client.Close()
	_ = server.Close()
	<-done
}

// forward forwards data to one end of a connection, subject to the link's faults.
func (l *Link) forward(direction *sync.RWMutex, to net.Conn, b []byte) error {
	for len(b) > 0 {
		l.mu.Lock()
		n, pause, blackholed := len(b), l.pause, l.conns[to]
		if l.chunkSize > 0 {
			n = min(n, l.chunkSize)
		} else {
			pause = 0
		}
		l.mu.Unlock()
		if blackholed {
			signal(l.blackholed)
			return nil
		}
		if pause > 0 {
			<-time.After(pause)
		}
		direction.RLock()
		_, err := to.Write(b[:n])
		direction.RUnlock()
		if err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// forwardRequests forwards a client's data until one side closes. It sets mute if the reply is
// to be lost. If a request is to arrive late, it returns the start of that request.
func (l *Link) forwardRequests(server, client net.Conn, dropReply *atomic.Bool) (*LateRequest, []byte) {
	buf := make([]byte, 32<<10)
	var recent []byte
	dropping := false
	for {
		n, err := client.Read(buf)
		if n > 0 {
			now, lose := l.countRequest()
			if now && !lose {
				_ = client.Close()
				return nil, nil
			}
			dropReply.Store(dropReply.Load() || now)
		}
		if n > 0 && !dropping {
			if d := l.takeLate(buf[:n]); d != nil {
				return d, bytes.Clone(buf[:n])
			}
			recent = append(recent, buf[:n]...)
			l.mu.Lock()
			if l.sent != nil {
				l.sent[client] = append(l.sent[client], buf[:n]...)
			}
			if l.seen != nil && bytes.Contains(recent, l.awaited) {
				close(l.seen)
				l.seen = nil
			}
			if len(l.dropReplyText) > 0 && bytes.Contains(recent, l.dropReplyText) {
				l.dropReplies = true
			}
			if dropping = len(l.dropRequestText) > 0 && bytes.Contains(recent, l.dropRequestText); dropping {
				signal(l.droppedRequests)
			}
			l.mu.Unlock()
			// A text may lie across two reads.
			recent = recent[max(0, len(recent)-1024):]
			if !dropping {
				if l.forward(&l.requests, server, buf[:n]) != nil {
					return nil, nil
				}
			}
		}
		if err != nil {
			return nil, nil
		}
	}
}

// signal signals without blocking.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
