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

// probeTimeout is the timeout for auxiliary requests to CouchDB that only fetch headers or check a
// setting.
const probeTimeout = 2 * time.Second

// maxCORSOrigins is the maximum number of origins whose CORS headers are cached.
const maxCORSOrigins = 64

// isSessionOrCORSHeader reports whether name is Set-Cookie, which renews the session, or a CORS
// header. Workers need these CouchDB headers in every response, including the responses that the
// sidecar generates.
func isSessionOrCORSHeader(name string) bool {
	return name == "Set-Cookie" || strings.HasPrefix(name, "Access-Control-")
}

// localResponse is the [http.ResponseWriter] for responses that the sidecar generates. It adds the
// session and CORS headers that CouchDB would have sent, copying them from CouchDB's responses to
// the requests that the sidecar made on the worker's behalf. If the sidecar made no such request,
// localResponse makes one when it needs the headers.
type localResponse struct {
	http.ResponseWriter
	h *Handler
	r *http.Request

	mu sync.Mutex
	// upstreamHeader collects the session and CORS headers from CouchDB's responses. It is nil
	// until CouchDB has responded.
	upstreamHeader http.Header
	written        bool
	// refusal is the error with which the sidecar refused the request, or nil if it hasn't refused
	// it.
	refusal error
	// tracker records signs of a CouchDB outage. It is nil for a CORS preflight request.
	tracker *outageTracker
}

// localResponseKey is the context key under which [headerRecorder] finds a request's
// [*localResponse].
type localResponseKey struct{}

// Unwrap returns the underlying writer, so that [http.ResponseController] can reach it.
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

// record saves the session and CORS headers of a CouchDB response.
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

// hasUpstreamResponse reports whether CouchDB has responded to any request that the sidecar made
// while handling the worker's request.
func (a *localResponse) hasUpstreamResponse() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.upstreamHeader != nil
}

// headers returns the session and CORS headers to add to the response. If none have been recorded
// yet and the request has a session cookie or an Origin header, it fetches them from CouchDB.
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
			// CouchDB is unreachable, so fall back to the cached CORS headers. They depend only on
			// the origin and on CouchDB's configuration.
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

// headerRecorder is the transport for requests that the sidecar makes on a worker's behalf. It
// records the headers of CouchDB's responses in the worker's [localResponse].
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

// newLocalResponse wraps w in a [localResponse]. It also returns a copy of r whose context carries
// that writer, so that [headerRecorder] can find it.
func (h *Handler) newLocalResponse(w http.ResponseWriter, r *http.Request) (*localResponse, *http.Request) {
	a := &localResponse{ResponseWriter: w, h: h, r: r}
	return a, r.WithContext(context.WithValue(r.Context(), localResponseKey{}, a))
}

// corsCache remembers the CORS headers that CouchDB sends for each origin, so that the sidecar can
// still send them while CouchDB is unreachable. It is safe for concurrent use.
type corsCache struct {
	mu    sync.Mutex
	known map[string]http.Header
}

// get returns the cached CORS headers for an origin, or nil if there are none.
func (o *corsCache) get(origin string) http.Header {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.known[origin]
}

// put caches the CORS headers for an origin, leaving out any session cookie. If the cache is full,
// it is emptied first.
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

// isPreflight reports whether a request is a CORS preflight. CouchDB answers a preflight from its
// configuration alone, before any other processing.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

// passPreflight forwards a CORS preflight to CouchDB. If CORS is disabled, CouchDB treats a
// preflight as an ordinary request, which might write. The preflight therefore keeps its path only
// if that path is known to be read-only and isn't in one of the sidecar's own databases. Any other
// preflight is sent to the server's root path.
func (h *Handler) passPreflight(w http.ResponseWriter, r *http.Request) {
	t, err := request.ParseTarget(r.RequestURI)
	class := request.Classify(http.MethodOptions, t)
	if err != nil || class.Kind != request.Read || slices.Contains(h.opts.Reserved, class.Database) {
		t = request.Target{}
	}
	h.passThrough(w, r, &exchange{method: http.MethodOptions, target: t, address: addressOf(r),
		class: request.Class{Kind: request.Read}, policy: h.opts.Policy()})
}
