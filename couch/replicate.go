package couch

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
)

// checkReplication refuses a replication request that would write to one of the sidecar's own
// databases. Observe mode and the policy can allow replication, but only for the workers'
// databases. The request body is restored, so that the request can still be forwarded.
func (h *Handler) checkReplication(r *http.Request, req *exchange) error {
	if req.class.Kind != request.Endpoint || req.class.Endpoint != policy.EndpointReplicate || r.Body == nil {
		return nil
	}
	rec := &recordingReader{r: r.Body}
	dryRun := r.Clone(r.Context())
	dryRun.Body = io.NopCloser(rec)
	body, err := h.readBody(dryRun)
	if err != nil {
		return err
	}
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(rec.read.Bytes()), r.Body), r.Body}
	// json.Valid also limits the nesting depth, which bounds the recursion in usesReservedDatabase.
	if json.Valid(body) && h.usesReservedDatabase(json.NewDecoder(bytes.NewReader(body)), false) {
		return unsupported("this replication uses a database that is reserved for the sidecar")
	}
	return nil
}

// usesReservedDatabase reports whether the next JSON value in d replicates into one of the
// sidecar's own databases. If workers use the sidecar's credentials, replicating from such a
// database counts too. The target parameter is true if the value is expected to name a database, as
// the value of a "target" field does.
//
// A database can be given as a name, a URL or an object with a "url" field, and replications can be
// nested inside documents. If a field name occurs twice, both values are checked, because CouchDB
// may use either.
func (h *Handler) usesReservedDatabase(d *json.Decoder, target bool) bool {
	found := false
	switch t, _ := d.Token(); t := t.(type) {
	case string:
		u, err := url.Parse(t)
		found = target && err == nil && slices.Contains(h.opts.Reserved, path.Base(path.Clean("/"+u.Path)))
	case json.Delim:
		for d.More() {
			inside := target
			if t == '{' {
				key, _ := d.Token()
				namesDatabase := key == "target" || key == "source" && h.opts.Login != nil
				inside = namesDatabase || target && key == "url"
			}
			found = h.usesReservedDatabase(d, inside) || found
		}
		_, _ = d.Token()
	}
	return found
}
