package couch

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/jsonedit"
	"github.com/starintel/fencerider/couch/request"
)

// plusTime is how long the setting for plus signs is remembered.
const plusTime = time.Minute

// plusSetting remembers whether CouchDB reads a plus sign in a path as a plus sign. Usually CouchDB
// reads it as a space ([chttpd] decode_plus_to_space). plusSetting is safe for concurrent use.
type plusSetting struct {
	mu      sync.Mutex
	literal bool
	until   time.Time
}

// readPlus returns the target of a request. Where CouchDB reads a plus sign as a plus sign,
// readPlus writes it as %2B, in the path and in the destination of a COPY. The result means the
// same with both settings.
func (h *Handler) readPlus(r *http.Request) string {
	path, query, asks := strings.Cut(r.RequestURI, "?")
	to, rev, names := strings.Cut(r.Header.Get("Destination"), "?")
	if !strings.Contains(path, "+") && !strings.Contains(to, "+") || !h.literalPlus(r, path) {
		return r.RequestURI
	}
	if path = strings.ReplaceAll(path, "+", "%2B"); asks {
		path += "?" + query
	}
	if to = strings.ReplaceAll(to, "+", "%2B"); names {
		to += "?" + rev
	}
	if to != "" {
		r.Header.Set("Destination", to)
	}
	return path
}

// literalPlus finds out how CouchDB reads a plus sign. Only administrators can read the setting.
// But CouchDB quotes the name of an attachment when it refuses that name, and everybody who may use
// a database gets this answer. Where CouchDB refuses for another reason, the usual meaning counts.
func (h *Handler) literalPlus(r *http.Request, path string) bool {
	h.plus.mu.Lock()
	defer h.plus.mu.Unlock()
	if time.Now().Before(h.plus.until) {
		return h.plus.literal
	}
	t, err := request.ParseTarget(strings.ReplaceAll(path, "+", "%2B"))
	if err != nil || len(t.Segments) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
	defer cancel()
	ask := h.up.Request(ctx, http.MethodPut, request.Target{Segments: []string{t.Segments[0], "x", "_a"}}, credentials(r), nil, 0)
	ask.URL.Path += "+b"
	ask.URL.RawPath += "+b"
	answer, err := h.up.Send(ask)
	if err != nil || answer.Status != http.StatusBadRequest {
		return false
	}
	o, err := jsonedit.ParseObject(answer.Body, jsonedit.Limits{})
	if err != nil {
		return false
	}
	v, _ := o.Member("reason")
	reason, _ := v.Text()
	h.plus.literal = strings.Contains(reason, "'_a+b'")
	if h.plus.literal || strings.Contains(reason, "'_a b'") {
		h.plus.until = time.Now().Add(plusTime)
	}
	return h.plus.literal
}
