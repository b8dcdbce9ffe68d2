package couch

import (
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"strconv"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// HeaderCode is the response header that carries the stable error code whenever the sidecar itself
// refuses a request.
const HeaderCode = "Fencerider-Code"

// refusal is the JSON body of an error response that the sidecar generates. The first two fields
// have the same names as in CouchDB's errors, so that any CouchDB client can display them.
type refusal struct {
	Error       string `json:"error"`
	Reason      string `json:"reason"`
	Code        string `json:"code,omitempty"`
	Correlation string `json:"correlation_id,omitempty"`
	Retryable   *bool  `json:"retryable,omitempty"`
}

// statusForCode maps a sidecar error code to an HTTP status and an error name that CouchDB clients
// understand. A lost lease must never map to 409, 408, 429 or 5xx: clients take 409 to mean
// "already exists", and retry the other statuses indefinitely.
func statusForCode(code leaseclient.Code) (int, string) {
	switch code {
	case leaseclient.CodeUnavailable, leaseclient.CodeOutcomeUnknown, leaseclient.CodeDeadlineExceeded, leaseclient.CodeConflict:
		return http.StatusServiceUnavailable, "service_unavailable"
	case leaseclient.CodeUpstreamUnavailable:
		return http.StatusServiceUnavailable, "upstream_unavailable"
	case leaseclient.CodeRateLimited:
		return http.StatusTooManyRequests, "too_many_requests"
	case leaseclient.CodeTooLarge:
		return http.StatusRequestEntityTooLarge, "document_too_large"
	case leaseclient.CodeInvalid:
		return http.StatusBadRequest, "bad_request"
	case leaseclient.CodeInternal:
		return http.StatusInternalServerError, "internal_server_error"
	default:
		return http.StatusForbidden, "forbidden"
	}
}

// refusalOf builds the JSON response body for err.
func refusalOf(err error) refusal {
	e := leaseclient.AsError(err)
	_, name := statusForCode(e.Code)
	retryable := e.Code.Info().Retryable && !errors.Is(e, errUnfenced)
	return refusal{
		Error: name, Reason: string(e.Code) + ": " + e.Public(), Code: string(e.Code),
		Correlation: fence.CorrelationOf(err), Retryable: &retryable,
	}
}

// errUnfenced marks the failure of an unfenced write. Such a write isn't in the commit log, so
// settlement will never determine its outcome.
var errUnfenced = errors.New("the write is not fenced")

// unfencedOutcomeUnknown returns the error for an unfenced write to which CouchDB didn't respond.
// The error is not retryable, because resending the write could apply it twice.
func unfencedOutcomeUnknown(cause error) error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", Err: errors.Join(errUnfenced, cause),
		Detail: "CouchDB did not respond to this unfenced write, so it may or may not have been applied; read the data before retrying",
	}
}

// refuse sends the worker an error response that the sidecar generates, and logs the refusal.
func (h *Handler) refuse(w http.ResponseWriter, r *http.Request, err error) {
	code, _ := statusForCode(leaseclient.AsError(err).Code)
	h.refuseWith(w, r, code, err)
}

// refuseWith is like [Handler.refuse], but uses the given HTTP status instead of deriving it from
// the error.
func (h *Handler) refuseWith(w http.ResponseWriter, r *http.Request, code int, err error) {
	e := leaseclient.AsError(err)
	body := refusalOf(err)
	h.opts.Logger.Info("refused a request", h.refusalLogFields(r, "", e, body.Correlation)...)
	if a, ok := r.Context().Value(localResponseKey{}).(*localResponse); ok {
		a.refusal = err
	}
	w.Header().Set(HeaderCode, string(e.Code))
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(max(1, int(math.Ceil(e.RetryAfter.Seconds())))))
	}
	writeJSON(w, code, body)
}

// writeCouchError sends an error exactly as CouchDB would.
func writeCouchError(w http.ResponseWriter, code int, name, reason string) {
	writeJSON(w, code, refusal{Error: name, Reason: reason})
}

// writeJSON sends a JSON response formatted like CouchDB's, including the trailing newline.
func writeJSON(w http.ResponseWriter, code int, body any) {
	b, err := json.Marshal(body)
	if err != nil {
		// This shouldn't happen: body contains only strings, numbers and validated raw JSON, all of
		// which can be encoded.
		code, b = http.StatusInternalServerError, []byte(`{"error":"internal_server_error","reason":"answer cannot be encoded"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "must-revalidate")
	// Content-Length lets the client see that the response is complete while the sidecar is still
	// draining the request body.
	w.Header().Set("Content-Length", strconv.Itoa(len(b)+1))
	w.WriteHeader(code)
	_, _ = w.Write(append(b, '\n'))
}
