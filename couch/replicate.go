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

// checkReplication refuses a replication that would write into a database of the sidecar itself. Observe
// mode and the policy can open the endpoint, but only for the databases of workers. The body of the
// request can still be read afterwards.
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
	// json.Valid also bounds the depth of the nesting.
	if json.Valid(body) && h.usesReservedDatabase(json.NewDecoder(bytes.NewReader(body)), false) {
		return unsupported("this replication uses a database that is the sidecar's own")
	}
	return nil
}

// usesReservedDatabase looks for a reserved database among the targets of replications, and with the sidecar's login among
// their sources. A target can be a name, a URL or an object with a URL, and replications can be nested in documents. If
// a name occurs twice, usesReservedDatabase reads both fields, since CouchDB may use either.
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
