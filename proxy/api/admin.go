package api

import (
	"context"
	"fmt"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/joberror"
)

// forceRelease takes a lease away for operational reasons.
func (s *Server) forceRelease(ctx context.Context, e *exchange) (*Success, error) {
	return s.invalidate(ctx, e, leaseclient.StateReleased, leaseclient.CodeReleased)
}

// revoke takes a lease away for security reasons.
func (s *Server) revoke(ctx context.Context, e *exchange) (*Success, error) {
	return s.invalidate(ctx, e, leaseclient.StateRevoked, leaseclient.CodeRevoked)
}

// invalidate ends exactly the lease that the administrator saw.
func (s *Server) invalidate(ctx context.Context, e *exchange, to leaseclient.State, code leaseclient.Code) (*Success, error) {
	var in struct {
		callFields
		LeaseID  string `json:"lease_id"`
		Token    uint64 `json:"fencing_token"`
		Reason   string `json:"reason"`
		Incident string `json:"incident_id"`
		Drain    int64  `json:"drain_ms"`
	}
	if err := decode(e.body, &in, "request_id", "deadline_at", "lease_id", "fencing_token", "reason", "incident_id", "drain_ms"); err != nil {
		return nil, err
	}
	drain, err := parseMillis("drain_ms", in.Drain)
	if err != nil {
		return nil, err
	}
	if drain > maxDrain {
		return nil, &leaseclient.InvalidError{Field: "drain_ms", Reason: fmt.Sprintf("must be from 0 to %d", maxDrain.Milliseconds())}
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	r := leaseclient.InvalidateRequest{
		Call: call, To: to, LeaseID: in.LeaseID, Token: in.Token, Admin: e.principal.Owner, Reason: in.Reason, Incident: in.Incident,
		CorrelationID: e.correlation, DecisionID: leaseclient.NewID("decision"),
	}
	r.Admin.InstanceID = s.opts.InstanceID
	e.event.DecisionID, e.event.InstanceID = r.DecisionID, r.Admin.InstanceID
	// Validate the request before any lookup. The identity comes from the record.
	if err := r.ValidateRequest(); err != nil {
		return nil, err
	}
	r.Reason = joberror.MaskReason(r.Reason)
	e.event.Reason, e.event.IncidentID = in.Reason, in.Incident
	e.event.LeaseID, e.event.Token = in.LeaseID, in.Token
	l, err := s.findLease(ctx, e, in.LeaseID, call.Deadline)
	if err != nil {
		return nil, err
	}
	e.event.Identity = l.Identity
	if !e.principal.Covers(l.Identity) {
		// A lease out of scope gets the same response as one that does not exist.
		return nil, errLeaseLost(e.op.name)
	}
	r.Identity = l.Identity
	audited, cancel := context.WithTimeout(ctx, time.Until(call.Deadline))
	err = s.opts.Audit.Healthy(audited)
	cancel()
	if err != nil && in.RequestID != "" {
		// A repeated request must still learn that it was done, although the audit does not have it everywhere yet.
		again := r
		again.Repeated = true
		if done, err := s.opts.Store.Invalidate(ctx, again); err == nil {
			return s.invalidateResponse(ctx, e, r, done, code, drain), nil
		}
	}
	if err != nil {
		// The store is healthy. Only the audit is unavailable.
		e.event.BackendHealth = audit.BackendOK
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: e.op.name, RetryAfter: defaultRetryAfter, Detail: "The audit is broken, nothing was done", Err: err,
		}
	}
	done, err := s.opts.Store.Invalidate(ctx, r)
	if err != nil {
		return nil, err
	}
	return s.invalidateResponse(ctx, e, r, done, code, drain), nil
}

// addKeyToAuditEvent finds the target of a denied attempt to take a lease away, for the audit alone. The request names only the lease.
func (s *Server) addKeyToAuditEvent(ctx context.Context, e *exchange) {
	s.fillAuditEvent(e)
	if e.event.LeaseID == "" {
		return
	}
	if l, err := s.findLease(ctx, e, e.event.LeaseID, time.Now().Add(min(s.opts.Deadline, time.Second))); err == nil {
		e.event.Identity, e.event.BackendHealth = l.Identity, audit.BackendOK
	}
}

// invalidateResponse builds the response for a lease that was taken away.
func (s *Server) invalidateResponse(ctx context.Context, e *exchange, r leaseclient.InvalidateRequest, done *leaseclient.Invalidated,
	code leaseclient.Code, drain time.Duration) *Success {
	e.auditLease(done.Lease)
	e.event.At, e.event.PreviousState, e.event.InFlight = done.Now, leaseclient.StateActive, done.InFlight
	s.quota.set(done.Lease, 0)
	v := viewFor(e.principal, done.Lease, false)
	out := &Success{Code: code, Replayed: done.Replayed, Lease: &v, InFlight: &done.InFlight}
	if drain > 0 {
		left := leases.Drain(ctx, s.opts.Store, r.Identity, drain, s.opts.Deadline)
		drained := left == 0
		out.Drained = &drained
		if left >= 0 {
			out.InFlight = &left
		}
	}
	return out
}
