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

// ResponseClass classifies CouchDB's response to a write.
type ResponseClass uint8

// The table in the package documentation lists the statuses of each meaning.
const (
	// InDoubt: the outcome is unknown. The write may have been stored, or may still be stored.
	InDoubt ResponseClass = iota
	// Done: the write is stored.
	Done
	// MissedQuorum: the write has missed its quorum. The other replicas may have stored a different write.
	MissedQuorum
	// Conflict: the revision that the write names is not a leaf. Another write has replaced it, or the same write was
	// delivered twice.
	Conflict
	// Refused: CouchDB refuses the write, and would refuse a retry, too.
	Refused
	// Busy: CouchDB has not read the write, and asks the client to repeat it later.
	Busy
	// DatabaseMissing: the database does not exist.
	DatabaseMissing
	// LoginRefused: CouchDB has refused the login, and has not checked the document.
	LoginRefused
	// Failed: CouchDB has returned an error that a validation function typically causes. Other faults give the same error,
	// so only reading the document shows that nothing was written.
	Failed
)

// scriptError matches the name of a JavaScript error that a validation function has thrown. CouchDB then responds with
// 500, and does not write the document.
var scriptError = regexp.MustCompile(`^([A-Z][A-Za-z]*)?Error$`)

// ClassifyResponse classifies the response to a write of one document. a is nil if there was no response.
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

// refusalErrorNames are CouchDB's error names for a document of a _bulk_docs that was not written. Every
// other name says that something went wrong, and the document may have been written.
var refusalErrorNames = []string{
	"forbidden", "unauthorized", "not_found", "bad_request", "doc_validation", "illegal_docid", "illegal_partition",
	"partition_overflow", "missing_stub", "document_too_large", "attachment_too_large", "too_large",
}

// leaseLostPrefix begins the reason with which the guard refuses an old lease or a late write.
const leaseLostPrefix = "lease_lost:"

// refusedFor reports whether the reason in a response begins with prefix.
func refusedFor(a *Response, prefix string) bool {
	_, reason := (*ResponseError)(a).NameAndReason()
	return strings.HasPrefix(reason, prefix)
}

// classifyServerError classifies a response with the status 500. A validation function that throws a string gives
// unknown_error. One that throws a value for which CouchDB has no clause crashes the request, and the response to a
// crash has the field ref.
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
		// CouchDB prints a thrown object that has a name of its own in this form.
		e.Ref == nil && bytes.HasPrefix(e.Reason, []byte(`"{[`)):
		return Failed
	}
	return InDoubt
}

// responseHeader returns the headers that CouchDB sends in every response to a write.
func responseHeader() http.Header {
	return http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"must-revalidate"}}
}

// revisionIn returns the revision in the body of a response.
func revisionIn(body []byte) (request.Revision, bool) {
	o, err := jsonedit.ParseObject(body, jsonedit.Limits{})
	if err != nil {
		return request.Revision{}, false
	}
	v, _ := o.Field("rev")
	text, _ := v.Text()
	return request.ParseRevision(text)
}

// savedRow returns the body that CouchDB sends for a stored document.
func savedRow(id string, rev request.Revision) []byte {
	b := append([]byte(`{"ok":true,"id":`), jsonedit.Quote(id)...)
	return append(append(b, `,"rev":`...), append(jsonedit.Quote(rev.String()), '}')...)
}
