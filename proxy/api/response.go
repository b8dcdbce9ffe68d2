package api

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// Limits and the default for the retry delay that error responses suggest.
const (
	retryMin          = 100 * time.Millisecond
	retryMax          = time.Minute
	defaultRetryAfter = time.Second
	// maxDrain is the longest that a force-release or revoke can wait for in-flight commits to
	// finish.
	maxDrain = 30 * time.Second
)

// Success is the JSON body of a successful response.
type Success struct {
	Status      string           `json:"status"`
	Code        leaseclient.Code `json:"code"`
	Correlation string           `json:"correlation_id"`
	RequestID   string           `json:"request_id,omitempty"`
	Replayed    bool             `json:"replayed,omitempty"`
	Lease       *Lease           `json:"lease,omitempty"`
	// CurrentState is the lease's current state in a response to acquire. If the request is a
	// retry, the originally granted lease may no longer be active.
	CurrentState leaseclient.State `json:"current_state,omitempty"`
	Leases       *[]Lease          `json:"leases,omitempty"`
	Entries      *[]EndedLease     `json:"entries,omitempty"`
	NextCursor   string            `json:"next_cursor,omitempty"`
	// InFlight is the number of accepted commits that were still unfinished after a force-release
	// or revoke. Drained is set if the request included drain_ms, and reports whether all of those
	// commits finished in time.
	InFlight *int  `json:"in_flight,omitempty"`
	Drained  *bool `json:"drained,omitempty"`
}

// Failure is the JSON body of an error response.
type Failure struct {
	Status      string           `json:"status"`
	Code        leaseclient.Code `json:"code"`
	Msg         string           `json:"msg"`
	Correlation string           `json:"correlation_id"`
	RequestID   string           `json:"request_id,omitempty"`
	Retryable   bool             `json:"retryable"`
	RetryAfter  int64            `json:"retry_after_ms,omitempty"`
}

// recordSuccess records the audit event for a successful operation. For a force-release or revoke,
// it waits until every audit sink has stored the event, and returns lease_outcome_unknown if any
// sink fails.
func (s *Server) recordSuccess(ctx context.Context, e *exchange, out *Success) error {
	e.event.Code = out.Code
	e.event.SetReplayed(out.Replayed)
	e.event.LatencyMS = time.Since(e.started).Milliseconds()
	e.recorded = true
	if !e.op.event.Privileged() {
		s.opts.Audit.Record(e.event)
		return nil
	}
	// The operation has already taken effect, so record its event even if the caller has
	// disconnected.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.opts.Deadline)
	defer cancel()
	if err := s.opts.Audit.RecordDurably(ctx, e.event); err != nil {
		return &leaseclient.Error{
			Code: leaseclient.CodeOutcomeUnknown, Op: e.op.name, RetryAfter: defaultRetryAfter,
			Detail: "The operation succeeded but could not be written to the audit log; " +
				"retry it with the same request_id", Err: err,
		}
	}
	return nil
}

// refuse records the audit event for a failed request and writes the error response. If the
// operation succeeded but an audit sink failed to store its event, no second event is recorded: the
// audit log shows a success, while the caller is told that the outcome is unknown.
func (s *Server) refuse(w http.ResponseWriter, e *exchange, err error) {
	le := leaseclient.AsError(err)
	name := e.op.name
	if name == "" {
		name = "none"
	}
	s.opts.OnOperation(name, le.Code)
	if !e.recorded {
		e.event.Code = le.Code
		e.event.LatencyMS = time.Since(e.started).Milliseconds()
		s.fillAuditEvent(e)
		s.opts.Audit.Record(e.event)
	}
	if le.Code == leaseclient.CodeInvalidCredential {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	// Don't log client errors. The response and the audit event already describe them, and logging
	// them would let a client flood the log.
	if le.Code != leaseclient.CodeInvalid && (le.Code == leaseclient.CodeInternal || le.Err != nil) {
		s.opts.Logger.Info("lease API request failed", zap.String("operation", name), zap.String("code", string(le.Code)),
			zap.String("correlation_id", e.correlation), zap.NamedError("cause", err))
	}
	WriteError(w, e.correlation, e.event.RequestID, err)
}

// fillAuditEvent fills the empty fields of a refused request's audit event with whatever valid
// identifiers the request body contains.
func (s *Server) fillAuditEvent(e *exchange) {
	if e.principal == nil || len(e.body) == 0 {
		return
	}
	var in struct {
		leaseclient.Identity
		RequestID   string `json:"request_id"`
		LeaseID     string `json:"lease_id"`
		Token       uint64 `json:"fencing_token"`
		ExecutionID string `json:"execution_id"`
		JobID       string `json:"job_id"`
		TraceID     string `json:"trace_id"`
		Reason      string `json:"reason"`
		Incident    string `json:"incident_id"`
	}
	// Ignore the error: Unmarshal skips fields of the wrong type and still decodes the rest.
	_ = json.Unmarshal(e.body, &in)
	for _, f := range []struct {
		have  *string
		given string
	}{
		{&e.event.RequestID, in.RequestID}, {&e.event.LeaseID, in.LeaseID}, {&e.event.ExecutionID, in.ExecutionID}, {&e.event.JobID, in.JobID},
		{&e.event.TraceID, in.TraceID}, {&e.event.IncidentID, in.Incident},
	} {
		if *f.have == "" && leaseclient.ValidateIdentifier("id", f.given) == nil {
			*f.have = f.given
		}
	}
	if e.event.Token == 0 && in.Token <= leaseclient.MaxToken {
		e.event.Token = in.Token
	}
	if e.event.Reason == "" && e.op.event.Privileged() && leaseclient.ValidateText("reason", in.Reason) == nil {
		e.event.Reason = in.Reason
	}
	if e.event.Identity == (leaseclient.Identity{}) && in.TargetID != "" {
		if id, err := s.normalizeIdentity(e, in.Identity); err == nil {
			e.event.Identity = id
		}
	}
}

// WriteError writes err as a JSON error response with the matching HTTP status. If the error is
// retryable, the response includes a suggested delay.
func WriteError(w http.ResponseWriter, correlation, requestID string, err error) {
	le := leaseclient.AsError(err)
	info := le.Code.Info()
	f := Failure{Status: "error", Code: le.Code, Msg: le.Public(), Correlation: correlation, RequestID: requestID, Retryable: info.Retryable}
	if info.Retryable {
		after := le.RetryAfter
		if after <= 0 {
			after = defaultRetryAfter
		}
		after = min(max(after, retryMin), retryMax)
		f.RetryAfter = after.Milliseconds()
		w.Header().Set("Retry-After", strconv.FormatInt(int64((after+time.Second-1)/time.Second), 10))
	}
	w.Header().Set(HeaderCorrelation, correlation)
	Respond(w, info.HTTP, f)
}

// Respond writes an HTTP response with the given status and body encoded as JSON.
func Respond(w http.ResponseWriter, status int, body any) {
	b, err := json.Marshal(body)
	if err != nil {
		status, b = http.StatusInternalServerError, []byte(`{"status":"error","code":"internal_error","msg":"Internal error"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_, _ = w.Write(append(b, '\n'))
}
