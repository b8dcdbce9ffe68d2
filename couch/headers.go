package couch

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/request"
)

// probeTimeout bounds a request that only fetches headers or a setting.
const probeTimeout = 2 * time.Second

// maxCORSOrigins bounds the origins whose headers are remembered.
const maxCORSOrigins = 64

// isSessionOrCORSHeader reports whether a header of CouchDB must be in every response to a worker: the renewed session cookie, and
// the CORS headers.
func isSessionOrCORSHeader(name string) bool {
	return name == "Set-Cookie" || strings.HasPrefix(name, "Access-Control-")
}

// localResponse writes a response of the sidecar itself, and adds the session and CORS headers that CouchDB would have
// sent. It takes them from CouchDB's responses to the requests that the sidecar has made for the worker. If there was
// no such request, it makes one.
type localResponse struct {
	http.ResponseWriter
	h *Handler
	r *http.Request

	mu sync.Mutex
	// upstreamHeader has the carried headers of CouchDB's responses. It is nil until CouchDB has responded.
	upstreamHeader http.Header
	written        bool
	// refusal is the error with which the sidecar has responded; nil for none.
	refusal error
	// tracker is nil for a preflight.
	tracker *outageTracker
}

// localResponseKey carries an [*localResponse] to the transport.
type localResponseKey struct{}

// Unwrap is for [http.ResponseController].
func (a *localResponse) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// WriteHeader implements [http.ResponseWriter].
func (a *localResponse) WriteHeader(code int) {
	if !a.written {
		a.written = true
		a.tracker.recordStatus(a.r.Context(), code)
		for name, values := range a.headers() {
			if _, there := a.Header()[name]; !there {
				a.Header()[name] = values
			}
		}
	}
	a.ResponseWriter.WriteHeader(code)
}

// Write implements [http.ResponseWriter].
func (a *localResponse) Write(p []byte) (int, error) {
	if !a.written {
		a.WriteHeader(http.StatusOK)
	}
	return a.ResponseWriter.Write(p)
}

// record keeps the carried headers of a response of CouchDB.
func (a *localResponse) record(header http.Header) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.upstreamHeader == nil {
		a.upstreamHeader = make(http.Header)
	}
	for name, values := range header {
		if isSessionOrCORSHeader(name) {
			a.upstreamHeader[name] = values
		}
	}
}

// hasUpstreamResponse reports whether CouchDB has sent any response for this request.
func (a *localResponse) hasUpstreamResponse() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.upstreamHeader != nil
}

// headers returns the recorded headers. If there are none yet, and the request has a session cookie or an Origin, it
// fetches them from CouchDB.
func (a *localResponse) headers() http.Header {
	a.mu.Lock()
	upstreamHeader := a.upstreamHeader
	a.mu.Unlock()
	origin := a.r.Header.Get("Origin")
	_, err := a.r.Cookie("AuthSession")
	if upstreamHeader == nil && (origin != "" || err == nil) {
		ctx, cancel := context.WithTimeout(context.WithValue(context.WithoutCancel(a.r.Context()), localResponseKey{}, a), probeTimeout)
		defer cancel()
		if _, err := a.h.upstream.Get(ctx, http.MethodHead, request.Target{}, credentials(a.r)); err != nil {
			// The headers for an origin depend on CouchDB's settings alone.
			return a.h.cors.get(origin)
		}
		a.mu.Lock()
		upstreamHeader = a.upstreamHeader
		a.mu.Unlock()
	}
	if origin != "" && upstreamHeader != nil {
		a.h.cors.put(origin, upstreamHeader)
	}
	return upstreamHeader
}

// headerRecorder is the transport of the requests that the sidecar makes for a worker. It passes the headers of
// CouchDB's responses to the worker's [localResponse].
type headerRecorder struct{ next http.RoundTripper }

// RoundTrip implements [http.RoundTripper].
func (t headerRecorder) RoundTrip(r *http.Request) (*http.Response, error) {
	a, _ := r.Context().Value(localResponseKey{}).(*localResponse)
	if a == nil {
		return t.next.RoundTrip(r)
	}
	if origin := a.r.Header.Get("Origin"); origin != "" && r.Header.Get("Origin") == "" {
		r = r.Clone(r.Context())
		r.Header.Set("Origin", origin)
	}
	res, err := t.next.RoundTrip(r)
	if err == nil {
		a.record(res.Header)
	}
	return res, err
}

// newLocalResponse returns the writer for a response of the sidecar itself, and the request with a context in which
// [headerRecorder] finds that writer.
func (h *Handler) newLocalResponse(w http.ResponseWriter, r *http.Request) (*localResponse, *http.Request) {
	a := &localResponse{ResponseWriter: w, h: h, r: r}
	return a, r.WithContext(context.WithValue(r.Context(), localResponseKey{}, a))
}

// corsCache remembers which headers CouchDB sends to the web pages of an origin. They are used while
// CouchDB cannot be reached. origins is safe for concurrent use.
type corsCache struct {
	mu    sync.Mutex
	known map[string]http.Header
}

// get returns the headers for an origin; nil if none are known.
func (o *corsCache) get(origin string) http.Header {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.known[origin]
}

// put remembers the headers for an origin.
func (o *corsCache) put(origin string, header http.Header) {
	header = maps.Clone(header)
	delete(header, "Set-Cookie")
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.known == nil || len(o.known) >= maxCORSOrigins {
		o.known = make(map[string]http.Header)
	}
	o.known[origin] = header
}

// isPreflight reports whether a request is a CORS preflight. CouchDB handles a preflight before anything else, from its
// settings alone.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

// passPreflight forwards a preflight to CouchDB. If CORS is off, CouchDB handles it as an ordinary request. So it goes
// to the root of the server, unless its own target only reads.
func (h *Handler) passPreflight(w http.ResponseWriter, r *http.Request) {
	t, err := request.ParseTarget(r.RequestURI)
	class := request.Classify(http.MethodOptions, t)
	if err != nil || class.Kind != request.Read || slices.Contains(h.opts.Reserved, class.Database) {
		t = request.Target{}
	}
	h.passThrough(w, r, &exchange{method: http.MethodOptions, target: t, address: addressOf(r), class: request.Class{Kind: request.Read}, policy: h.opts.Policy()})
}
