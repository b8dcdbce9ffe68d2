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

// Limits and timeouts for event streams.
const (
	// maxStreams is the maximum number of event streams that can be open at once.
	maxStreams = 64
	// keyRecheckInterval is how often the API key of an open event stream is verified again.
	keyRecheckInterval = 5 * time.Second
	// streamWriteTimeout is the timeout for writing one event to the client.
	streamWriteTimeout = 10 * time.Second
	// keyRecheckTimeout is the timeout for each periodic check of a stream's API key.
	keyRecheckTimeout = 2 * time.Second
)

// eventsPath is the URL path of the event stream.
const eventsPath = "/v1/events"

// events streams this sidecar's lease events as server-sent events, for workers that can't reach
// the sidecar's Unix sockets. Each event's data is one line in the format of the event socket. If
// the client's API key becomes invalid, the stream is closed within keyRecheckInterval.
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
		return &leaseclient.Error{
			Code: leaseclient.CodeRateLimited, Op: "events", RetryAfter: defaultRetryAfter,
			Detail: "too many event streams are open on this sidecar; close one or retry later",
		}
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

// stream forwards events to the client. It returns when lines is closed, when the client
// disconnects or reads too slowly, or when the client's API key is no longer valid.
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
			// Ignore the error: only the response writers used in tests don't support deadlines.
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
				// The API key couldn't be checked, because of rate limiting or an unreadable key
				// file. Tolerate that once; a second failure in a row closes the stream.
				unsure = true
			default:
				// The API key is invalid, its permissions have changed, or it couldn't be checked
				// twice in a row. Close the stream, so that the client has to authenticate again.
				return
			}
		case <-r.Context().Done():
			return
		}
	}
}
