package couch

import (
	"context"
	"errors"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/request"
)

// flushInterval is how long the proxy buffers response data before flushing it to the worker.
// CouchDB sends results such as views row by row, and flushing every row would cost more than
// reading it. Changes feeds are flushed immediately.
const flushInterval = 5 * time.Millisecond

// forwarder returns the reverse proxy for requests that are forwarded to CouchDB unchanged.
func (h *Handler) forwarder(transport http.RoundTripper) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Transport:     transport,
		BufferPool:    &copyBuffers,
		FlushInterval: flushInterval,
		Rewrite: func(p *httputil.ProxyRequest) {
			req, _ := p.In.Context().Value(requestKey{}).(*exchange)
			p.Out.Method = req.method
			p.Out.URL = h.upstream.Address(req.target)
			p.Out.Host = h.upstream.URL.Host
			p.Out.Header = forwardHeaders(p.In.Header)
			h.rewriteReferer(p.Out.Header, req.address)
			makeRetryable(p.Out, req.class.Kind == request.Read)
		},
		ModifyResponse: func(res *http.Response) error {
			req, _ := res.Request.Context().Value(requestKey{}).(*exchange)
			req.tracker.recordStatus(res.Request.Context(), res.StatusCode)
			h.rewriteLocation(res.Header, req.address)
			h.cacheRead(res, req)
			if req.observeResponse != nil {
				req.observeResponse(res)
			}
			_, feed := req.target.First("feed")
			list := !feed && slices.Equal(res.TransferEncoding, []string{"chunked"})
			if list {
				res.Body = &pacedBody{ReadCloser: res.Body, begun: time.Now()}
			}
			hideStamps(res, req)
			if list {
				// ReverseProxy flushes after every row when ContentLength is -1, so set it to 0.
				// The explicit Transfer-Encoding header stops net/http from adding a Content-Length
				// to a short response, which CouchDB wouldn't send.
				res.ContentLength = 0
				res.Header.Set("Transfer-Encoding", "chunked")
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() != nil {
				// Abort the connection. Simply returning would send an empty 200 response, which a
				// worker that has only half-closed its connection would still receive.
				panic(http.ErrAbortHandler)
			}
			req, _ := r.Context().Value(requestKey{}).(*exchange)
			a, r := h.newLocalResponse(w, r)
			a.tracker = req.tracker
			h.refuse(a, r, passThroughError(err, req.class.Kind == request.Read))
		},
		ErrorLog: log.New(proxyLogWriter{h.opts.Logger}, "", 0),
	}
}

// buffers is a pool of the buffers through which responses are copied.
type buffers struct{ pool sync.Pool }

// copyBuffers saves one buffer allocation per forwarded response. Without the pool, garbage
// collection of the buffers would cost more than the copying itself.
var copyBuffers = buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}

// Get implements [httputil.BufferPool].
func (b *buffers) Get() []byte { return b.pool.Get().(*[32 << 10]byte)[:] }

// Put implements [httputil.BufferPool].
func (b *buffers) Put(p []byte) { b.pool.Put((*[32 << 10]byte)(p)) }

// requestKey is the context key for a request's [*exchange].
type requestKey struct{}

// passThrough forwards a request to CouchDB unchanged and streams the response back to the worker.
func (h *Handler) passThrough(w http.ResponseWriter, r *http.Request, req *exchange) {
	if a, own := w.(*localResponse); own {
		// Bypass the localResponse wrapper, because CouchDB's response already includes the session
		// and CORS headers that the wrapper would add.
		w = a.ResponseWriter
		req.tracker = a.tracker
	}
	if feed, _ := req.target.First("feed"); feed != "" && feed != "normal" {
		req.tracker.markFeed()
	}
	if r.Method == http.MethodOptions || r.Header.Get("If-None-Match") != "" {
		w = contentLengthWriter{w}
	}
	h.forward.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), requestKey{}, req)))
}

// contentLengthWriter preserves the Content-Length header that CouchDB sends with 204 and 304
// responses. net/http strips that header for these statuses, but doesn't recognize it if its name
// is in lower case.
type contentLengthWriter struct{ http.ResponseWriter }

// Unwrap returns the underlying writer, so that [http.ResponseController] can reach it.
func (w contentLengthWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements [http.ResponseWriter].
func (w contentLengthWriter) WriteHeader(code int) {
	header := w.Header()
	if length, there := header["Content-Length"]; there && (code == http.StatusNoContent || code == http.StatusNotModified) {
		delete(header, "Content-Length")
		header["content-length"] = length
	}
	w.ResponseWriter.WriteHeader(code)
}

// passThroughError returns the error for a forwarded request to which CouchDB didn't respond. If
// the request is a read or was never sent, the error says that nothing was written. Otherwise it
// says that the outcome is unknown.
func passThroughError(err error, reads bool) error {
	if _, notSent := errors.AsType[*client.NotSentError](err); notSent || reads {
		return upstreamError(err)
	}
	return unfencedOutcomeUnknown(err)
}

// proxyLogWriter sends the reverse proxy's error messages to the sidecar's log. It removes any
// response data that the messages quote.
type proxyLogWriter struct{ log *zap.Logger }

// Write implements [io.Writer].
func (l proxyLogWriter) Write(line []byte) (int, error) {
	l.log.Info("error while proxying a request to CouchDB", zap.String("problem", client.CutAtQuote(string(line))))
	return len(line), nil
}

// addressOf returns the scheme and host that the worker used to reach the sidecar. Like CouchDB, it
// honors the X-Forwarded-* headers of a proxy in front of the sidecar.
func addressOf(r *http.Request) url.URL {
	u := url.URL{Scheme: "http", Host: r.Host}
	if host := r.Header.Get("X-Forwarded-Host"); host != "" {
		u.Host = host
	}
	if r.TLS != nil || r.Header.Get("X-Forwarded-Ssl") == "on" || r.Header.Get("X-Forwarded-Proto") == "https" {
		u.Scheme = "https"
	}
	return u
}

// rewriteLocation rewrites a Location header that points at CouchDB, so that it points at the
// address that the worker uses for the sidecar.
func (h *Handler) rewriteLocation(header http.Header, address url.URL) {
	loc := header.Get("Location")
	if loc == "" {
		return
	}
	u, err := url.Parse(loc)
	if err != nil || u.Host != h.upstream.URL.Host {
		return
	}
	u.Scheme, u.Host = address.Scheme, address.Host
	path := u.EscapedPath()
	u.RawPath = strings.TrimPrefix(path, strings.TrimSuffix(h.upstream.URL.EscapedPath(), "/"))
	u.Path, _ = url.PathUnescape(u.RawPath)
	header.Set("Location", u.String())
}

// rewriteReferer replaces the sidecar's host in a Referer header with CouchDB's host. CouchDB
// accepts a form submission only if the Referer matches its own host.
func (h *Handler) rewriteReferer(header http.Header, address url.URL) {
	referer := header.Get("Referer")
	if referer == "" {
		return
	}
	if u, err := url.Parse(referer); err == nil && u.Host != "" && u.Host == address.Host {
		u.Host = h.upstream.URL.Host
		header.Set("Referer", u.String())
	}
}
