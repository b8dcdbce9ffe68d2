// Package leasetest provides test helpers for code that uses leases, including a TCP proxy that
// injects network faults ([Link]), an in-memory Valkey server ([Valkey]) and a fake boot clock
// ([Clock]). Production code must never import it. It is internal to Fencerider and may change in
// any version, so other programs must not import it either.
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

// Link is a TCP proxy that injects network faults between clients and a server. It can drop, hold
// back or throttle traffic, and close all connections. It is safe for concurrent use.
type Link struct {
	addr string
	dial func(target string) (net.Conn, error)
	wg   sync.WaitGroup
	// requests and replies are read-locked while data is forwarded to the server and to the client,
	// respectively. Taking the write lock therefore pauses traffic in that direction.
	requests, replies sync.RWMutex

	mu     sync.Mutex
	target string
	// conns contains the open connections. The value is true if [Link.Blackhole] is dropping the
	// connection's traffic.
	conns map[net.Conn]bool
	// chunkSize is the number of bytes forwarded after each pause while the link is throttled. Zero
	// means that it isn't throttled.
	chunkSize   int
	pause       time.Duration
	dropReplies bool
	down        bool
	closed      bool
	// The link starts dropping replies once a request contains dropReplyText. It drops any request
	// that contains dropRequestText.
	dropReplyText, dropRequestText []byte
	// failIn is the number of requests left until the one that [Link.FailAt] selected to fail. If
	// lose is true, that request reaches the server and only its reply is dropped.
	failIn int
	lose   bool
	// late is the pending call to [Link.DeliverLate], or nil.
	late *LateRequest
	// seen is closed when a client sends a request that contains the text in awaited.
	awaited []byte
	seen    chan struct{}
	// sent records the bytes that each client connection has sent. It is nil until Record is
	// called.
	sent map[net.Conn][]byte

	droppedReplies  chan struct{}
	droppedRequests chan struct{}
	blackholed      chan struct{}
}

// NewLink starts a [Link] that proxies connections to the address target until the test finishes.
func NewLink(t testing.TB, target string) *Link {
	t.Helper()
	return NewLinkAt(t, "127.0.0.1:0", target)
}

// NewLinkAt is like [NewLink], but listens on the given address.
func NewLinkAt(t testing.TB, at, target string) *Link {
	t.Helper()
	ln, err := net.Listen("tcp", at)
	require.NoError(t, err, "listen for link")
	return serveLink(t, ln, target)
}

// NewTLSLink is like [NewLink], but terminates TLS from clients and forwards plaintext to the
// server.
func NewTLSLink(t testing.TB, target string, config *tls.Config) *Link {
	t.Helper()
	ln, err := tls.Listen("tcp", "127.0.0.1:0", config)
	require.NoError(t, err, "listen for link")
	return serveLink(t, ln, target)
}

// serveLink returns a [Link] that proxies the connections accepted by ln.
func serveLink(t testing.TB, ln net.Listener, target string) *Link {
	l := newLink(t, target, func(target string) (net.Conn, error) { return net.DialTimeout("tcp", target, 5*time.Second) })
	l.addr = ln.Addr().String()
	l.wg.Go(func() { l.accept(ln) })
	t.Cleanup(func() { _ = ln.Close() })
	return l
}

// newLink returns a [Link] that uses dial to connect to its server.
func newLink(t testing.TB, target string, dial func(string) (net.Conn, error)) *Link {
	l := &Link{target: target, dial: dial, conns: make(map[net.Conn]bool), droppedReplies: make(chan struct{}, 1024), droppedRequests: make(chan struct{}, 1024), blackholed: make(chan struct{}, 1024)}
	t.Cleanup(l.close)
	return l
}

// Addr returns the address on which the link accepts clients.
func (l *Link) Addr() string { return l.addr }

// Dial opens an in-memory client connection through the link.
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

// Seen returns a channel that is closed when a client sends a request that contains text. Calling
// Seen again replaces the previous text. While [Link.HoldRequests] is in effect, the link reads
// only one more chunk from each connection, so it won't see any text after that chunk.
func (l *Link) Seen(text string) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.awaited, l.seen = []byte(text), make(chan struct{})
	return l.seen
}

// Record starts recording the data that clients send. The returned function returns the recorded
// bytes of each connection that has sent data.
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

// DropReplies turns the dropping of replies on or off. While it is on, the link forwards requests
// to the server, but closes the connection as soon as the server starts to reply.
func (l *Link) DropReplies(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReplies, l.dropReplyText = on, nil
}

// DroppedReplies returns a channel that receives a value for every dropped reply.
func (l *Link) DroppedReplies() <-chan struct{} { return l.droppedReplies }

// DropRepliesTo turns on [Link.DropReplies] as soon as a client sends a request that contains text.
func (l *Link) DropRepliesTo(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReplyText = []byte(text)
}

// DropRequests simulates outbound packet loss. When a request contains text, the link drops the
// rest of that request and all later data from the same connection. Passing an empty string turns
// this off for connections that aren't affected yet.
func (l *Link) DropRequests(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropRequestText = []byte(text)
}

// FailAt makes the nth request from now fail by closing its connection. If lose is false, the
// connection is closed before the request is forwarded. If lose is true, it is closed when the
// server replies.
func (l *Link) FailAt(n int, lose bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failIn, l.lose = n, lose
}

// Failed reports whether the request selected by [Link.FailAt] has arrived.
func (l *Link) Failed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failIn == 0
}

// countRequest counts a request for [Link.FailAt]. now is true if this request must fail, and lose
// is true if it should fail by dropping its reply.
func (l *Link) countRequest() (now, lose bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failIn == 0 {
		return false, false
	}
	l.failIn--
	return l.failIn == 0, l.lose
}

// DroppedRequests returns a channel that receives a value for every request dropped by
// [Link.DropRequests].
func (l *Link) DroppedRequests() <-chan struct{} { return l.droppedRequests }

// HoldRequests holds back all data from clients, without closing their connections, until release
// is called. No more data reaches the server after HoldRequests returns. On release, held data is
// delivered even if its client has disconnected, as data in kernel buffers would be.
func (l *Link) HoldRequests() (release func()) {
	l.requests.Lock()
	return sync.OnceFunc(l.requests.Unlock)
}

// HoldReplies holds back all replies until release is called. The server still executes requests in
// the meantime, but clients don't receive the results.
func (l *Link) HoldReplies() (release func()) {
	l.replies.Lock()
	return sync.OnceFunc(l.replies.Unlock)
}

// Throttle slows the link down by forwarding at most chunkSize bytes at a time, and sleeping for
// pause before each chunk. A chunkSize of zero turns throttling off.
func (l *Link) Throttle(chunkSize int, pause time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.chunkSize, l.pause = chunkSize, pause
}

// Blackhole silently drops all data on the existing connections, which still appear open to both
// sides. New connections work normally. [Link.Cut] closes the affected connections, as a TCP reset
// would.
func (l *Link) Blackhole() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		l.conns[c] = true
	}
}

// Blackholed returns a channel that receives a value for every write dropped by [Link.Blackhole].
func (l *Link) Blackholed() <-chan struct{} { return l.blackholed }

// Redirect makes the link forward new connections to a different server address.
func (l *Link) Redirect(target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.target = target
}

// SetDown starts or ends a simulated outage. The outage closes all connections, and refuses new
// connections until it ends.
func (l *Link) SetDown(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = on
	if on {
		l.cut()
	}
}

// Cut closes all current connections. Clients can reconnect immediately.
func (l *Link) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut()
}

// cut closes every connection. l.mu must be held.
func (l *Link) cut() {
	for c := range l.conns {
		_ = c.Close()
	}
}

// close shuts down the link and waits for its goroutines to exit.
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

// track registers c so that [Link.Cut] can close it later. If the link is down or closed, track
// closes c and returns false.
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

// untrackAndClose removes c from the set of open connections and closes it.
func (l *Link) untrackAndClose(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
	_ = c.Close()
}

// relay connects to the server, and forwards data between the server and client in both directions.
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
			// Ignore write errors. If the client has disconnected, the other goroutine still
			// forwards the client's remaining data, and then closes the server connection.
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

// forward writes b to one side of a proxied connection, applying any blackhole, throttle or hold
// that is in effect.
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

// forwardRequests forwards the client's data to the server until either side closes. It sets
// dropReply if the server's reply must be dropped. If a request matches [Link.DeliverLate], it
// stops and returns the [LateRequest] with the bytes of the request read so far.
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
			// Retain the last 1 KiB, because the text being searched for may span two reads.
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

// signal sends a value on ch, unless the send would block.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
