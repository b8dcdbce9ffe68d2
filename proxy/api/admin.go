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

// forceRelease handles an administrator's request to release any owner's lease for operational
// reasons.
func (s *Server) forceRelease(ctx context.Context, e *exchange) (*Success, error) {
	return s.invalidate(ctx, e, leaseclient.StateReleased, leaseclient.CodeReleased)
}

// revoke handles an administrator's request to revoke any owner's lease for security reasons.
func (s *Server) revoke(ctx context.Context, e *exchange) (*Success, error) {
	return s.invalidate(ctx, e, leaseclient.StateRevoked, leaseclient.CodeRevoked)
}

// invalidate force-releases or revokes a lease. The request must give the lease ID and fencing
// token, so it can't affect a newer lease that the administrator hasn't seen.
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
	// Validate the request before querying the store. The identity isn't validated here, because it
	// is read from the lease record below.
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
		// Respond to an out-of-scope lease as if it didn't exist, so that its existence isn't
		// revealed.
		return nil, errLeaseLost(e.op.name)
	}
	r.Identity = l.Identity
	audited, cancel := context.WithTimeout(ctx, time.Until(call.Deadline))
	err = s.opts.Audit.Healthy(audited)
	cancel()
	if err != nil && in.RequestID != "" {
		// An audit sink is failing, but this may be a retry of an operation that already succeeded.
		// Look up the original result without changing anything, so that the caller learns the
		// outcome.
		again := r
		again.Repeated = true
		if done, err := s.opts.Store.Invalidate(ctx, again); err == nil {
			return s.invalidateResponse(ctx, e, r, done, code, drain), nil
		}
	}
	if err != nil {
		// The request is refused because of the audit log, so don't record the lease store as
		// unavailable.
		e.event.BackendHealth = audit.BackendOK
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: e.op.name, RetryAfter: defaultRetryAfter,
			Detail: "The audit log is unavailable, so the lease was not changed; " +
				"check the audit file or database, then retry", Err: err,
		}
	}
	done, err := s.opts.Store.Invalidate(ctx, r)
	if err != nil {
		return nil, err
	}
	return s.invalidateResponse(ctx, e, r, done, code, drain), nil
}

// addKeyToAuditEvent adds the lease's identity to the audit event of a denied force-release or
// revoke. The request contains only a lease ID, so the identity has to be read from the store. The
// caller never sees it.
func (s *Server) addKeyToAuditEvent(ctx context.Context, e *exchange) {
	s.fillAuditEvent(e)
	if e.event.LeaseID == "" {
		return
	}
	if l, err := s.findLease(ctx, e, e.event.LeaseID, time.Now().Add(min(s.opts.Deadline, time.Second))); err == nil {
		e.event.Identity, e.event.BackendHealth = l.Identity, audit.BackendOK
	}
}

// invalidateResponse builds the response to a successful force-release or revoke. If drain is
// positive, it first waits up to that long for the lock's in-flight commits to finish.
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
