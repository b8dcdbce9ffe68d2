package api

import (
	"context"
	"net/http"
	"reflect"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// Bounds of streams of events.
const (
	// maxStreams bounds streams over this API.
	maxStreams = 64
	// keyRecheckInterval is how often the key of an open stream is verified again.
	keyRecheckInterval = 5 * time.Second
	// streamWriteTimeout bounds the writing of one event.
	streamWriteTimeout = 10 * time.Second
	// keyRecheckTimeout bounds one verification of the key.
	keyRecheckTimeout = 2 * time.Second
)

// eventsPath is where events are streamed.
const eventsPath = "/v1/events"

// events streams this sidecar's lease events as server-sent events, for a worker that
// cannot reach its sockets. Each line of the event socket is the data of one event. The
// stream ends within keyRecheckInterval after its key has become invalid.
func (s *Server) events(w http.ResponseWriter, r *http.Request, e *exchange) error {
	e.op = operation{path: eventsPath, name: "events", event: audit.TypeEvents, capability: apikey.Events}
	e.event.EventType, e.event.BackendHealth = audit.TypeEvents, audit.BackendNotAsked
	if r.Method != http.MethodGet {
		w.Header().Set("Allow", http.MethodGet)
		return &leaseclient.Error{Code: leaseclient.CodeMethodNotAllowed, Op: "events"}
	}
	p, err := s.authenticate(r.Context(), r, e.local)
	if err != nil {
		return err
	}
	e.principal = p
	e.auditPrincipal(p)
	switch {
	case p.Class == audit.ClassAPIKey && !s.limits.allow(p.Owner.PrincipalID):
		return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "events", RetryAfter: defaultRetryAfter}
	case !p.HasCapability(apikey.Events):
		return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "events"}
	}
	if s.streams.Add(1) > maxStreams {
		s.streams.Add(-1)
		return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "events", RetryAfter: defaultRetryAfter, Detail: "too many streams of events are open"}
	}
	defer s.streams.Add(-1)
	lines, leave := s.opts.Events(p.Covers)
	defer leave()
	if lines == nil {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "events", RetryAfter: defaultRetryAfter, Detail: "the sidecar is shutting down"}
	}
	e.event.Code, e.recorded = leaseclient.CodeListed, true
	s.opts.Audit.Record(e.event)
	s.opts.OnOperation("events", leaseclient.CodeListed)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no")
	w.WriteHeader(http.StatusOK)
	s.stream(w, r, lines, p)
	return nil
}

// stream writes events until they end, the client leaves or reads too slowly, or its
// key becomes invalid.
func (s *Server) stream(w http.ResponseWriter, r *http.Request, lines <-chan []byte, p *Principal) {
	rc := http.NewResponseController(w)
	recheck := time.NewTicker(keyRecheckInterval)
	defer recheck.Stop()
	unsure := false
	for {
		select {
		case line, ok := <-lines:
			if !ok {
				return
			}
			// Only the writers of tests lack deadlines.
			_ = rc.SetWriteDeadline(time.Now().Add(streamWriteTimeout))
			if _, err := w.Write(append(append([]byte("data: "), line...), '\n')); err != nil || rc.Flush() != nil {
				return
			}
		case <-recheck.C:
			if p.Class != audit.ClassAPIKey {
				continue
			}
			ctx, cancel := context.WithTimeout(r.Context(), keyRecheckTimeout)
			now, err := s.authenticate(ctx, r, false)
			cancel()
			switch {
			case err == nil && reflect.DeepEqual(now.Grant, p.Grant):
				unsure = false
			case err != nil && leaseclient.CodeOf(err) != leaseclient.CodeInvalidCredential && !unsure:
				// The key could not be checked: there are too many requests, or the key
				// file is unusable.
				unsure = true
			default:
				// The key is invalid, or its scope has changed. The client must open a
				// new stream.
				return
			}
		case <-r.Context().Done():
			return
		}
	}
}
