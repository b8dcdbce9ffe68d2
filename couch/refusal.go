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

// HeaderCode carries the stable code in every error response of the sidecar itself.
const HeaderCode = "Fencerider-Code"

// refusal is the body of an error response of the sidecar itself. The first two fields have CouchDB's names, so that
// every client finds them.
type refusal struct {
	Error       string `json:"error"`
	Reason      string `json:"reason"`
	Code        string `json:"code,omitempty"`
	Correlation string `json:"correlation_id,omitempty"`
	Retryable   *bool  `json:"retryable,omitempty"`
}

// statusForCode maps a code to a status and an error name that CouchDB clients understand. A lost lease is
// never 409, 408, 429 or 5xx. Clients take 409 for "already there", and repeat the others without
// end.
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

// refusalOf is the body for an error.
func refusalOf(err error) refusal {
	e := leaseclient.AsError(err)
	_, name := statusForCode(e.Code)
	retryable := e.Code.Info().Retryable && !errors.Is(e, errUnfenced)
	return refusal{
		Error: name, Reason: string(e.Code) + ": " + e.Public(), Code: string(e.Code),
		Correlation: fence.CorrelationOf(err), Retryable: &retryable,
	}
}

// errUnfenced marks a write whose outcome is never settled.
var errUnfenced = errors.New("the write is not fenced")

// unfencedOutcomeUnknown returns the error for an unfenced write without a response. A worker that sends it again may write
// twice.
func unfencedOutcomeUnknown(cause error) error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", Err: errors.Join(errUnfenced, cause),
		Detail: "CouchDB did not answer, and this write is not fenced, so its outcome is unknown: read before you write again",
	}
}

// refuse responds with an error of the sidecar itself, and logs it once.
func (h *Handler) refuse(w http.ResponseWriter, r *http.Request, err error) {
	code, _ := statusForCode(leaseclient.AsError(err).Code)
	h.refuseWith(w, r, code, err)
}

// refuseWith is [Handler.refuse] with a given status.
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

// writeJSON writes a body the way CouchDB does, with a line end.
func writeJSON(w http.ResponseWriter, code int, body any) {
	b, err := json.Marshal(body)
	if err != nil {
		// Strings, numbers and raw JSON that was validated always encode.
		code, b = http.StatusInternalServerError, []byte(`{"error":"internal_server_error","reason":"answer cannot be encoded"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "must-revalidate")
	// With the length, a client has the whole response while the rest of its body is drained.
	w.Header().Set("Content-Length", strconv.Itoa(len(b)+1))
	w.WriteHeader(code)
	_, _ = w.Write(append(b, '\n'))
}
