package couch

import (
	"context"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// normalizePlusSigns returns the target of a request. Usually CouchDB reads a plus sign as a space ([chttpd]
// decode_plus_to_space). If CouchDB reads it literally, normalizePlusSigns encodes it as %2B, in the path and in the destination
// of a COPY. The result means the same with both settings.
func (h *Handler) normalizePlusSigns(r *http.Request) string {
	path, query, asks := strings.Cut(r.RequestURI, "?")
	to, rev, names := strings.Cut(r.Header.Get("Destination"), "?")
	if !strings.Contains(path, "+") && !strings.Contains(to, "+") || !h.plusIsLiteral(r, path) {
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

// plusIsLiteral checks how CouchDB reads a plus sign. It asks for each request, since the setting can change at any time.
// Only administrators can read the setting. But CouchDB quotes an illegal name when it refuses that name: that of an
// attachment to everybody who may use the database, and that of a database to everybody who may create one. If CouchDB
// quotes neither, the usual meaning applies.
func (h *Handler) plusIsLiteral(r *http.Request, path string) bool {
	t, err := request.ParseTarget(strings.ReplaceAll(path, "+", "%2B"))
	if err != nil || len(t.Segments) == 0 {
		return false
	}
	status, reason := h.putIllegalName(r, t.Segments[0], "x")
	if status == http.StatusNotFound {
		_, reason = h.putIllegalName(r)
	}
	return strings.Contains(reason, "'_a+b'")
}

// putIllegalName sends a PUT of the name "_a+b" below a path, and returns CouchDB's refusal.
func (h *Handler) putIllegalName(r *http.Request, below ...string) (status int, reason string) {
	ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
	defer cancel()
	ask := h.upstream.Request(ctx, http.MethodPut, request.Target{Segments: append(below, "_a")}, credentials(r), nil, 0)
	ask.URL.Path += "+b"
	ask.URL.RawPath += "+b"
	response, err := h.upstream.Send(ask)
	if err != nil {
		return 0, ""
	}
	_, reason = (*docwrite.ResponseError)(response).NameAndReason()
	return response.Status, reason
}
