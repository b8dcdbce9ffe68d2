package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence/nodes"
	"github.com/starintel/fencerider/leaseclient/socket"
)

// Options configure a [Transport].
type Options struct {
	// Hosts are the nodes of a cluster, "host:port", the preferred one first; empty means
	// the host of each request.
	Hosts []string
	// TLS is used for https; nil means the authorities of the system.
	TLS *tls.Config
	// Lifetime is how long connections are used for new requests; zero means no bound.
	// Behind a name that points to another server after a failover, requests follow the
	// name within this time.
	Lifetime time.Duration
	// MaxConns bounds the connections that new requests use; zero means no bound.
	MaxConns int
}

// Transport carries the HTTP requests to one upstream. Health checks and writes must share it: if they reached
// different servers, the checks would hide a failover. It is safe for concurrent use; close it when done.
//
// Transport does not decompress responses, since that would change attachments that are stored compressed. It sets no
// timeout on a response, since a feed can last for ever.
type Transport struct {
	opts  Options
	nodes *nodes.Nodes
	now   func() time.Time
	// probing is set while the nodes are probed.
	probing atomic.Bool

	mu sync.Mutex
	// nodeCtx is the context of the connections to the current node. cancelNode cancels it, which closes these connections.
	nodeCtx    context.Context
	cancelNode context.CancelFunc
	// current is the pool for new requests, and started is when it was created. previous only finishes its running
	// requests.
	current, previous *http.Transport
	started           time.Time
}

// NewTransport returns a transport. It does not connect.
func NewTransport(o Options) *Transport {
	t := &Transport{opts: o, nodes: nodes.New(o.Hosts...), now: time.Now}
	t.nodeCtx, t.cancelNode = context.WithCancel(context.Background())
	return t
}

// NotSentError wraps the error of a request of which nothing was sent.
type NotSentError struct{ Err error }

// Error implements the error interface.
func (e *NotSentError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *NotSentError) Unwrap() error { return e.Err }

// RoundTrip implements [http.RoundTripper]. The error is a [*NotSentError] if nothing of the request has reached the
// server.
//
// If the server has closed a reused connection, the request is retried on another one if nothing of it was sent, or if
// it only reads. A request with a body needs GetBody for that. As with [http.Transport], an empty list as
// Idempotency-Key marks a POST that only reads.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	for {
		res, err := t.try(r)
		var broken *reusedConnError
		if !errors.As(err, &broken) {
			return res, err
		}
		if r.Context().Err() != nil || !isRetryable(r, broken.err) {
			return nil, broken.err
		}
		again := r.Clone(r.Context())
		if r.GetBody != nil {
			if again.Body, err = r.GetBody(); err != nil {
				return nil, broken.err
			}
		}
		r = again
	}
}

// reusedConnError is the failure of a connection that had served other requests.
type reusedConnError struct{ err error }

// Error implements the error interface.
func (e *reusedConnError) Error() string { return e.err.Error() }

// isRetryable reports whether a failed request is safe to send again, and its body can be read again.
func isRetryable(r *http.Request, err error) bool {
	_, notSent := errors.AsType[*NotSentError](err)
	_, idempotent := r.Header["Idempotency-Key"]
	reads := idempotent || r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
	rewinds := r.Body == nil || r.Body == http.NoBody || r.GetBody != nil
	return (notSent || reads) && rewinds
}

// try calls the HTTP library once. The library may retry by itself.
func (t *Transport) try(r *http.Request) (*http.Response, error) {
	if len(t.opts.Hosts) > 1 {
		server := url.URL{Scheme: r.URL.Scheme, Host: r.URL.Host, Path: "/"}
		defer time.AfterFunc(probeAfter, func() { t.failOverIfUnresponsive(server) }).Stop()
	}
	// The library calls both hooks on this goroutine, once for each of its own attempts.
	var conn *checkedConn
	var reused bool
	release := func() {
		if conn != nil {
			conn.inUse.Unlock()
			conn = nil
		}
	}
	defer release()
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { release() },
		GotConn: func(info httptrace.GotConnInfo) {
			conn, reused = asCheckedConn(info.Conn), info.Reused
			conn.inUse.Lock()
			conn.beforeFirstWrite.Store(reused)
		},
	}
	res, err := t.currentPool().RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if err == nil {
		if unsafeToReuse(res) {
			conn.retire(res)
		}
		return res, nil
	}
	err = redactError(err)
	switch {
	case conn == nil:
		return nil, &NotSentError{err}
	case conn.beforeFirstWrite.Load():
		return nil, &reusedConnError{&NotSentError{err}}
	case reused:
		return nil, &reusedConnError{err}
	}
	return nil, err
}

// CutAtQuote cuts a message of the HTTP library at its first quotation mark. The library quotes the malformed parts of a
// response, and responses must not reach the log.
func CutAtQuote(text string) string {
	before, _, _ := strings.Cut(text, `"`)
	return strings.TrimSpace(before)
}

// redactedError is an error whose text was cut.
type redactedError struct {
	text string
	err  error
}

// Error implements the error interface.
func (e *redactedError) Error() string { return e.text }

// Unwrap returns the whole error.
func (e *redactedError) Unwrap() error { return e.err }

// redactError removes quoted parts of a response from an error. Certificate errors stay whole, since they quote no
// response.
func redactError(err error) error {
	_, certificate := errors.AsType[*tls.CertificateVerificationError](err)
	if text := err.Error(); !certificate && strings.Contains(text, `"`) {
		return &redactedError{CutAtQuote(text), err}
	}
	return err
}

// currentPool returns the connection pool for new requests. A pool that has reached its lifetime is replaced, and only
// finishes its running requests.
func (t *Transport) currentPool() *http.Transport {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := t.now(); t.current == nil || t.opts.Lifetime > 0 && now.Sub(t.started) >= t.opts.Lifetime {
		t.closeIdle()
		t.previous, t.current, t.started = t.current, t.newPool(), now
	}
	return t.current
}

// newPool returns an empty connection pool.
func (t *Transport) newPool() *http.Transport {
	return &http.Transport{
		DialContext:           t.dial,
		TLSClientConfig:       t.opts.TLS.Clone(),
		TLSHandshakeTimeout:   nodes.DialTimeout,
		DisableCompression:    true,
		MaxIdleConnsPerHost:   64,
		MaxConnsPerHost:       t.opts.MaxConns,
		IdleConnTimeout:       30 * time.Second,
		ExpectContinueTimeout: time.Second,
	}
}

// dial connects to a node.
func (t *Transport) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	t.mu.Lock()
	node := t.nodeCtx
	t.mu.Unlock()
	c, err := t.nodes.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &checkedConn{Conn: socket.Direct(c), detach: context.AfterFunc(node, func() { _ = c.Close() })}, nil
}

// CloseIdleConnections closes every connection that no request uses.
func (t *Transport) CloseIdleConnections() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeIdle()
}

// closeIdle closes idle connections. Those that become idle later are closed, too, unless
// another request comes.
func (t *Transport) closeIdle() {
	for _, tr := range []*http.Transport{t.current, t.previous} {
		if tr != nil {
			tr.CloseIdleConnections()
		}
	}
}

// errStaleConn says that a connection was closed by the server before a request began.
var errStaleConn = errors.New("the server has closed the connection")

// checkedConn refuses to start a request after the server has closed the connection, or has sent unsolicited bytes. The
// HTTP library notices both a moment later than the kernel, and a request that is written in that moment would have an
// unknown outcome.
type checkedConn struct {
	net.Conn
	// inUse is held from the start of a request until its response has been checked with [unsafeToReuse]. If the
	// response has no body, the library hands the connection to the next request before that check.
	inUse sync.Mutex
	// beforeFirstWrite is set from the start of a request on a reused connection until its first write.
	beforeFirstWrite atomic.Bool
	// retired is set when the connection must begin no further request.
	retired atomic.Bool
	// detach stops closing the connection when its node is left.
	detach func() bool
}

// Close implements [net.Conn].
func (c *checkedConn) Close() error {
	c.detach()
	return c.Conn.Close()
}

// Write implements [net.Conn]. An error of the check means that nothing was written.
func (c *checkedConn) Write(p []byte) (int, error) {
	if c.beforeFirstWrite.Load() && (c.retired.Load() || socket.Peek(c.Conn) != socket.Quiet) {
		return 0, errStaleConn
	}
	c.beforeFirstWrite.Store(false)
	return c.Conn.Write(p)
}
