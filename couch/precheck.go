package couch

import (
	"context"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
)

// precheck checks whether CouchDB would refuse a request before even reading it, because the
// credentials are wrong, the user can't access the database, or the database doesn't exist. If so,
// precheck relays CouchDB's error to the worker and returns true.
func (h *Handler) precheck(w http.ResponseWriter, r *http.Request) bool {
	a, own := w.(*localResponse)
	if !own || a.hasUpstreamResponse() {
		// No extra check is needed if CouchDB has already responded while handling this request,
		// because the sidecar has acted on that response.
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
