package couch

import (
	"context"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
)

// precheck relays CouchDB's own error if CouchDB would refuse the request before reading it: the login is wrong, the
// user has no access to the database, or the database does not exist. precheck reports whether it has sent a response.
func (h *Handler) precheck(w http.ResponseWriter, r *http.Request) bool {
	a, own := w.(*localResponse)
	if !own || a.hasUpstreamResponse() {
		// CouchDB has already checked a request for this worker, and the sidecar has acted on the result.
		return false
	}
	t, err := request.ParseTarget(r.RequestURI)
	if err != nil || len(t.Segments) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
	defer cancel()
	header := credentials(r)
	header.Set("Accept", "application/json")
	res, err := h.upstream.Get(ctx, http.MethodGet, request.Target{Segments: t.Segments[:1]}, header)
	if err != nil {
		return false
	}
	switch res.Status {
	case http.StatusUnauthorized, http.StatusForbidden:
	case http.StatusNotFound:
		if creates := request.Classify(request.EffectiveMethod(r), t).Endpoint == policy.EndpointCreateDatabase; creates || !docwrite.IsNoDatabase(res.Body) {
			return false
		}
	default:
		return false
	}
	h.relay(w, r, res.Status, res.Header, res.Body)
	return true
}
