package couch

import (
	"context"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// normalizePlusSigns returns the request URI with unambiguous plus signs. By default, CouchDB
// decodes a plus sign in a path as a space (decode_plus_to_space in its chttpd section). If CouchDB
// is configured to take the sign literally, normalizePlusSigns encodes it as %2B, both in the path
// and in the Destination header of a COPY. The encoded form means the same under either setting.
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

// plusIsLiteral reports whether CouchDB takes a plus sign in a path literally. The result isn't
// cached, because the setting can change at any time.
//
// Only administrators can read the setting, so plusIsLiteral sends an illegal name that contains a
// plus sign and checks how CouchDB's error quotes it. It tries an attachment name, which works for
// any user of the database, and then a database name, which works for users who can create
// databases. If neither error quotes the name, it assumes CouchDB's default and returns false.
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

// putIllegalName sends a PUT for the illegal name "_a+b" under the given path segments, and returns
// the status and reason of CouchDB's error.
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
