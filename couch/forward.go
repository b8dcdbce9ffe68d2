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

// flushInterval is how long a part of a response waits for more data before it is forwarded. CouchDB sends a list row
// by row, and flushing each row costs more than reading it. A feed that stays open is flushed at once.
const flushInterval = 5 * time.Millisecond

// forwarder returns the proxy for requests that pass unchanged.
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
				// The library flushes each row if the length is not known. Without this header the library would send the length of
				// a short list, which CouchDB does not.
				res.ContentLength = 0
				res.Header.Set("Transfer-Encoding", "chunked")
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() != nil {
				// A return would send an empty 200, which a worker that has only closed its own direction still reads.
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

// copyBuffers avoids one allocation for each response. Collecting these buffers would cost more than copying.
var copyBuffers = buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}

// Get implements [httputil.BufferPool].
func (b *buffers) Get() []byte { return b.pool.Get().(*[32 << 10]byte)[:] }

// Put implements [httputil.BufferPool].
func (b *buffers) Put(p []byte) { b.pool.Put((*[32 << 10]byte)(p)) }

// requestKey is the key of the [*exchange] in a context.
type requestKey struct{}

// passThrough forwards a request unchanged.
func (h *Handler) passThrough(w http.ResponseWriter, r *http.Request, req *exchange) {
	if a, own := w.(*localResponse); own {
		// CouchDB's response has its own headers.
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

// contentLengthWriter keeps the Content-Length that CouchDB sends with the statuses 204 and 304. The HTTP library removes that
// header there, but does not recognize it in lower case.
type contentLengthWriter struct{ http.ResponseWriter }

// Unwrap is for [http.ResponseController].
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

// passThroughError returns the error for an unfenced request without a response. It is certain that nothing has changed only
// if nothing was sent, or if the request only reads.
func passThroughError(err error, reads bool) error {
	if _, notSent := errors.AsType[*client.NotSentError](err); notSent || reads {
		return upstreamError(err)
	}
	return unfencedOutcomeUnknown(err)
}

// proxyLogWriter logs messages of the HTTP library, without the parts of a response that they quote.
type proxyLogWriter struct{ log *zap.Logger }

// Write implements [io.Writer].
func (l proxyLogWriter) Write(line []byte) (int, error) {
	l.log.Info("the HTTP library reports a problem", zap.String("problem", client.CutAtQuote(string(line))))
	return len(line), nil
}

// addressOf returns the address by which a worker knows the server. It follows the headers of a
// proxy in front of the sidecar, as CouchDB does.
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

// rewriteLocation replaces the upstream's address in a Location by the address that the worker knows.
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

// rewriteReferer replaces the address that the worker knows by the upstream's own one in a Referer. CouchDB
// accepts a form only from a page of the server that receives it.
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
