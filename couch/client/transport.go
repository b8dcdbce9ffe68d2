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
	// Hosts lists the nodes of a cluster as "host:port", in order of preference. If it is empty,
	// each request goes to the host in its URL.
	Hosts []string
	// TLS is the configuration for https connections. If it is nil, the system's certificate
	// authorities are used.
	TLS *tls.Config
	// Lifetime is how long a connection is used for new requests. Zero means no limit. If a
	// failover points the host name at a different server, requests move to that server within this
	// time.
	Lifetime time.Duration
	// MaxConns is the maximum number of connections available to new requests. Zero means no limit.
	MaxConns int
}

// Transport sends HTTP requests to one CouchDB server or cluster. Health checks and writes must use
// the same Transport, because the checks would hide a failover if they reached a different server.
// It is safe for concurrent use. Close its idle connections when done.
//
// Transport doesn't decompress responses, because that would alter attachments that are stored
// compressed. It sets no response timeout, because a changes feed can stay open indefinitely.
type Transport struct {
	opts  Options
	nodes *nodes.Nodes
	now   func() time.Time
	// probing is set while a liveness probe of the nodes is running, so that only one runs at a
	// time.
	probing atomic.Bool

	mu sync.Mutex
	// nodeCtx controls the lifetime of all connections to the current node. Calling cancelNode
	// closes those connections.
	nodeCtx    context.Context
	cancelNode context.CancelFunc
	// current is the connection pool for new requests, and started is when it was created. previous
	// is the pool that it replaced, which only finishes its in-flight requests.
	current, previous *http.Transport
	started           time.Time
}

// NewTransport returns a Transport with the given options. It doesn't connect until the first
// request.
func NewTransport(o Options) *Transport {
	t := &Transport{opts: o, nodes: nodes.New(o.Hosts...), now: time.Now}
	t.nodeCtx, t.cancelNode = context.WithCancel(context.Background())
	return t
}

// NotSentError wraps the error of a request that failed before any of it was sent, so the server
// can't have acted on it.
type NotSentError struct{ Err error }

// Error implements the error interface.
func (e *NotSentError) Error() string { return e.Err.Error() }

// Unwrap returns the error that prevented the request from being sent.
func (e *NotSentError) Unwrap() error { return e.Err }

// RoundTrip implements [http.RoundTripper]. It returns a [*NotSentError] if no part of the request
// reached the server.
//
// If a reused connection turns out to be closed, the request is retried on another connection,
// provided that nothing was sent or the request is read-only. A request with a body is retried only
// if it has GetBody. As with [http.Transport], setting the Idempotency-Key header to an empty list
// marks a POST as safe to retry.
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

// reusedConnError marks a failure on a keep-alive connection that had already served other
// requests. RoundTrip may retry after such a failure.
type reusedConnError struct{ err error }

// Error implements the error interface.
func (e *reusedConnError) Error() string { return e.err.Error() }

// isRetryable reports whether a failed request can safely be resent. It must be idempotent or not
// have been sent at all, and its body must be rewindable.
func isRetryable(r *http.Request, err error) bool {
	_, notSent := errors.AsType[*NotSentError](err)
	_, idempotent := r.Header["Idempotency-Key"]
	reads := idempotent || r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
	rewinds := r.Body == nil || r.Body == http.NoBody || r.GetBody != nil
	return (notSent || reads) && rewinds
}

// try sends the request through net/http once, although net/http may retry internally. It wraps
// errors to show whether anything was sent and whether the connection was reused.
func (t *Transport) try(r *http.Request) (*http.Response, error) {
	if len(t.opts.Hosts) > 1 {
		server := url.URL{Scheme: r.URL.Scheme, Host: r.URL.Host, Path: "/"}
		defer time.AfterFunc(probeAfter, func() { t.failOverIfUnresponsive(server) }).Stop()
	}
	// net/http calls both trace hooks on this goroutine, once per internal attempt, so these
	// variables need no lock.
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

// CutAtQuote truncates a net/http error message at its first quotation mark. net/http quotes the
// malformed parts of a response, and response content must not appear in logs.
func CutAtQuote(text string) string {
	before, _, _ := strings.Cut(text, `"`)
	return strings.TrimSpace(before)
}

// redactedError is an error whose message has been truncated to remove quoted response content.
type redactedError struct {
	text string
	err  error
}

// Error implements the error interface.
func (e *redactedError) Error() string { return e.text }

// Unwrap returns the original error, with its full message.
func (e *redactedError) Unwrap() error { return e.err }

// redactError removes quoted response content from an error's message. Certificate errors are
// returned unchanged, because their quotes don't come from a response.
func redactError(err error) error {
	_, certificate := errors.AsType[*tls.CertificateVerificationError](err)
	if text := err.Error(); !certificate && strings.Contains(text, `"`) {
		return &redactedError{CutAtQuote(text), err}
	}
	return err
}

// currentPool returns the connection pool for new requests. It replaces a pool that is older than
// Options.Lifetime, and lets the old pool finish its in-flight requests.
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

// dial opens a connection to the current CouchDB node. The connection is closed automatically if
// the transport fails over because that node is unresponsive.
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

// CloseIdleConnections closes all connections that aren't serving a request.
func (t *Transport) CloseIdleConnections() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeIdle()
}

// closeIdle closes the idle connections of both pools. net/http also closes connections that become
// idle afterward, until the pool receives another request. t.mu must be held.
func (t *Transport) closeIdle() {
	for _, tr := range []*http.Transport{t.current, t.previous} {
		if tr != nil {
			tr.CloseIdleConnections()
		}
	}
}

// errStaleConn is returned instead of starting a request on a reused connection that the server has
// closed or that is otherwise unsafe to use.
var errStaleConn = errors.New("the server has closed the connection")

// checkedConn is a connection that refuses to start a request if the server has closed it or has
// sent unsolicited bytes. net/http notices both conditions slightly later than the kernel does, and
// a request written in that window would have an unknown outcome.
type checkedConn struct {
	net.Conn
	// inUse is held from the start of a request until its response has been checked with
	// [unsafeToReuse]. The lock is needed because, if a response has no body, net/http hands the
	// connection to the next request before that check.
	inUse sync.Mutex
	// beforeFirstWrite is true while a request on a reused connection hasn't written any bytes yet.
	beforeFirstWrite atomic.Bool
	// retired is set once the connection must not be used for any new request.
	retired atomic.Bool
	// detach unregisters the callback that closes this connection when the transport fails over to
	// another node.
	detach func() bool
}

// Close implements [net.Conn].
func (c *checkedConn) Close() error {
	c.detach()
	return c.Conn.Close()
}

// Write implements [net.Conn]. Before the first write of a request on a reused connection, it
// checks that the connection is still usable. If it isn't, Write returns errStaleConn without
// sending anything.
func (c *checkedConn) Write(p []byte) (int, error) {
	if c.beforeFirstWrite.Load() && (c.retired.Load() || socket.Peek(c.Conn) != socket.Quiet) {
		return 0, errStaleConn
	}
	c.beforeFirstWrite.Store(false)
	return c.Conn.Write(p)
}
