package docwrite

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"
	"strings"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/jsonedit"
)

// ResponseClass describes what CouchDB's response says about the outcome of a write.
type ResponseClass uint8

// The response classes. The package documentation has a table of HTTP statuses and how each is
// handled.
const (
	// InDoubt means that the outcome is unknown. The write may have been stored, or may be stored
	// later.
	InDoubt ResponseClass = iota
	// Done means that CouchDB stored the write.
	Done
	// MissedQuorum means that too few replicas confirmed the write (status 202). The other replicas
	// may have stored a different write.
	MissedQuorum
	// Conflict means that the revision specified by the write is no longer a leaf. Either another
	// write replaced that revision, or this write was delivered twice.
	Conflict
	// Refused means that CouchDB refused the write and would refuse a retry too.
	Refused
	// Busy means that CouchDB didn't process the write and asks the client to retry later.
	Busy
	// DatabaseMissing means that the database doesn't exist.
	DatabaseMissing
	// LoginRefused means that CouchDB refused the credentials without looking at the document.
	LoginRefused
	// Failed means that CouchDB returned a 500 error that usually comes from a validation function.
	// Other faults produce the same error, so the document must be read to confirm that nothing was
	// written.
	Failed
)

// scriptError matches the name of a JavaScript error that a validation function has thrown. CouchDB then responds with
// 500, and does not write the document.
var scriptError = regexp.MustCompile(`^([A-Z][A-Za-z]*)?Error$`)

// ClassifyResponse classifies CouchDB's response to a single-document write. Pass nil if no
// response arrived.
func ClassifyResponse(a *Response) ResponseClass {
	switch {
	case a == nil:
		return InDoubt
	case a.Status == http.StatusAccepted:
		return MissedQuorum
	case a.Status < http.StatusMultipleChoices:
		return Done
	case a.Status == http.StatusConflict:
		return Conflict
	case a.Status == http.StatusNotFound && IsNoDatabase(a.Body):
		return DatabaseMissing
	case a.Status == http.StatusTooManyRequests, a.Status == http.StatusTooEarly:
		return Busy
	case a.Status == http.StatusRequestTimeout:
		return InDoubt
	case a.Status == http.StatusUnauthorized, a.Status == http.StatusForbidden && refusedFor(a, client.LockedOut):
		return LoginRefused
	case a.Status < http.StatusInternalServerError:
		return Refused
	case a.Status == http.StatusInternalServerError:
		return classifyServerError(a)
	}
	return InDoubt
}

// refusalErrorNames lists the error names in a _bulk_docs result row which guarantee that the
// document wasn't written. An unrecognized name indicates a fault, after which the document may or
// may not have been written.
var refusalErrorNames = []string{
	"forbidden", "unauthorized", "not_found", "bad_request", "doc_validation", "illegal_docid", "illegal_partition",
	"partition_overflow", "missing_stub", "document_too_large", "attachment_too_large", "too_large",
}

// leaseLostPrefix starts the error reason that the guard (our CouchDB validation function) gives
// when it refuses a write from an outdated lease or past its deadline.
const leaseLostPrefix = "lease_lost:"

// refusedFor reports whether the "reason" field of a CouchDB error response starts with prefix.
func refusedFor(a *Response, prefix string) bool {
	_, reason := (*ResponseError)(a).NameAndReason()
	return strings.HasPrefix(reason, prefix)
}

// classifyServerError classifies a 500 response by recognizing the errors that validation functions
// cause. A function that throws a string produces unknown_error. A function that throws a value
// which CouchDB can't handle crashes the request, and the response then has a "ref" field.
func classifyServerError(a *Response) ResponseClass {
	var e struct {
		Error       string
		Reason, Ref json.RawMessage
	}
	switch {
	case json.Unmarshal(a.Body, &e) != nil:
	case scriptError.MatchString(e.Error):
		return Refused
	case e.Error == "unknown_error" && (e.Ref == nil || string(e.Reason) == `"function_clause"`),
		e.Error == "case_clause", e.Error == "os_process_error", e.Error == "compilation_error", e.Error == "unnamed_error", e.Error == "invalid_require_path",
		// CouchDB formats the reason this way when a validation function throws an object with a
		// custom name.
		e.Ref == nil && bytes.HasPrefix(e.Reason, []byte(`"{[`)):
		return Failed
	}
	return InDoubt
}

// responseHeader returns the headers that CouchDB sends in every response to a write.
func responseHeader() http.Header {
	return http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"must-revalidate"}}
}

// revisionIn parses the "rev" field of a response body. It returns false if there is no valid
// revision.
func revisionIn(body []byte) (request.Revision, bool) {
	o, err := jsonedit.ParseObject(body, jsonedit.Limits{})
	if err != nil {
		return request.Revision{}, false
	}
	v, _ := o.Field("rev")
	text, _ := v.Text()
	return request.ParseRevision(text)
}

// savedRow builds the JSON body that CouchDB returns after a successful write.
func savedRow(id string, rev request.Revision) []byte {
	b := append([]byte(`{"ok":true,"id":`), jsonedit.Quote(id)...)
	return append(append(b, `,"rev":`...), append(jsonedit.Quote(rev.String()), '}')...)
}
