package couch

import (
	"compress/gzip"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/jsonedit"
	"github.com/starintel/fencerider/leaseclient"
)

// badRequest returns a 400 bad_request error in CouchDB's format.
func badRequest(reason string) error {
	return &docwrite.CouchError{Status: http.StatusBadRequest, Name: "bad_request", Reason: reason}
}

// readBody reads the request body and decompresses it if it is gzipped. The result can be at most
// [Options].MaxBody bytes long.
func (h *Handler) readBody(r *http.Request) ([]byte, error) {
	switch enc := r.Header.Get("Content-Encoding"); enc {
	case "", "identity":
		return h.readWithinBudget(r.Context(), r.Body, r.ContentLength)
	case "gzip":
		z, err := gzip.NewReader(r.Body)
		if err != nil {
			return nil, badRequest("Request body is not properly gzipped.")
		}
		return h.readWithinBudget(r.Context(), z, -1)
	default:
		return nil, &docwrite.CouchError{
			Status: http.StatusUnsupportedMediaType, Name: "bad_content_encoding", Reason: "Content-Encoding must be gzip or nothing",
		}
	}
}

// bodyTooLarge returns the error for a body that exceeds [Options].MaxBody.
func (h *Handler) bodyTooLarge() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeTooLarge, Op: "read body",
		Detail: fmt.Sprintf("the request body exceeds the limit of %d bytes (FENCERIDER_COUCH_MAX_BODY_BYTES)", h.opts.MaxBody),
	}
}

// specialFields lists the underscore-prefixed document fields that CouchDB accepts, apart from the
// replicator's _replication_* fields.
var specialFields = []string{"_id", "_rev", "_deleted", "_attachments", "_conflicts", "_deleted_conflicts", "_revs_info", "_local_seq", "_access"}

// parseMultipartDocument parses and validates a document that a worker wants to write. Unlike
// [Handler.parseDocument], it allows attachments whose content follows in a multipart body.
func (h *Handler) parseMultipartDocument(body []byte) (*jsonedit.Object, error) {
	o, err := jsonedit.ParseObject(body, jsonedit.Limits{MaxBytes: int(h.opts.MaxBody)})
	switch {
	case errors.Is(err, jsonedit.ErrNotObject):
		return nil, badRequest("Document must be a JSON object")
	case err != nil:
		return nil, jsonParseError(err)
	}
	if _, found := o.Field("_revisions"); found {
		return nil, unsupported("a document with a _revisions field cannot be fenced, " +
			"because that field bypasses the revision check; send _rev instead")
	}
	// CouchDB validates underscore-prefixed field names before it reads any stored document. A
	// single invalid name fails a whole _bulk_docs request.
	for name := range o.Names() {
		if strings.HasPrefix(name, "_") && !slices.Contains(specialFields, name) && !strings.HasPrefix(name, "_replication_") {
			return nil, &docwrite.CouchError{Status: http.StatusBadRequest, Name: "doc_validation", Reason: "Bad special document member: " + name}
		}
	}
	return o, nil
}

// parseDocument parses and validates a document from a plain JSON body. It refuses attachments
// marked "follows", which are only valid in a multipart body.
func (h *Handler) parseDocument(body []byte) (*jsonedit.Object, error) {
	o, err := h.parseMultipartDocument(body)
	if err != nil {
		return nil, err
	}
	atts, err := attachments(o)
	if err != nil {
		return nil, err
	}
	for name := range atts.Names() {
		m, _ := atts.Field(name)
		if follows, _ := m.Field("follows"); follows.True() {
			return nil, badRequest("an attachment marked as follows requires a multipart/related request")
		}
	}
	return o, nil
}

// requestedRevision returns the revision that a single-document request specifies. The revision can
// appear in the body, the query string and the If-Match header, and it is an error if they
// disagree.
func requestedRevision(r *http.Request, req *exchange, o *jsonedit.Object) (request.Revision, error) {
	var found request.Revision
	take := func(text, clash string) error {
		rev, ok := request.ParseRevision(text)
		if !ok {
			return badRequest("Invalid rev format")
		}
		if !found.IsZero() && found != rev {
			return badRequest(clash)
		}
		found = rev
		return nil
	}
	if o != nil {
		rev, ok := request.RevisionField(o)
		if !ok {
			return request.Revision{}, badRequest("Invalid rev format")
		}
		found = rev
	}
	if req.class.Kind == request.Create {
		// For POST /db, CouchDB ignores both the rev parameter and the If-Match header.
		return found, nil
	}
	if v, ok := req.target.First("rev"); ok {
		if err := take(v, "Document rev from request body and query string have different values"); err != nil {
			return request.Revision{}, err
		}
	}
	if values := r.Header.Values("If-Match"); len(values) > 0 {
		if err := take(strings.Trim(strings.Join(values, ", "), `"`), "Document rev and etag have different values"); err != nil {
			return request.Revision{}, err
		}
	}
	return found, nil
}
