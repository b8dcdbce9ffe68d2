package couch

import (
	"context"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
)

// precheck answers in CouchDB's words where CouchDB itself would refuse the request first: the
// login is wrong, the user is no member of the database, or the database does not exist. CouchDB
// checks these before it reads a request. precheck reports whether it has answered.
func (h *Handler) precheck(w http.ResponseWriter, r *http.Request) bool {
	a, own := w.(*ownAnswer)
	if !own || a.hasHeard() {
		// CouchDB has already answered a request for this worker, and the sidecar has acted on that
		// answer.
		return false
	}
	t, err := request.ParseTarget(r.RequestURI)
	if err != nil || len(t.Segments) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
	defer cancel()
	header := credentials(r)
	header.Set("Accept", "application/json")
	res, err := h.up.Get(ctx, http.MethodGet, request.Target{Segments: t.Segments[:1]}, header)
	if err != nil {
		return false
	}
	switch res.Status {
	case http.StatusUnauthorized, http.StatusForbidden:
	case http.StatusNotFound:
		if creates := request.Classify(request.EffectiveMethod(r), t).Endpoint == policy.EndpointCreateDatabase; creates || !docwrite.NoDatabase(res.Body) {
			return false
		}
	default:
		return false
	}
	h.relay(w, r, res.Status, res.Header, res.Body)
	return true
}
