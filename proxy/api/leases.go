package api

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// maxMillis bounds durations in requests, so that none overflows.
const maxMillis = int64(1<<62) / int64(time.Millisecond)

// parseMillis reads a duration of a request.
func parseMillis(field string, v int64) (time.Duration, error) {
	if v < 0 || v > maxMillis {
		return 0, &leaseclient.InvalidError{Field: field, Reason: "out of range"}
	}
	return time.Duration(v) * time.Millisecond, nil
}

// parsePositiveMillis parses an optional duration, which must be above zero if it is present.
func parsePositiveMillis(field string, v *int64) (time.Duration, error) {
	if v == nil {
		return 0, nil
	}
	if *v == 0 {
		return 0, &leaseclient.InvalidError{Field: field, Reason: "out of range"}
	}
	return parseMillis(field, *v)
}

// leaseFields name a lease.
type leaseFields struct {
	LeaseID string `json:"lease_id"`
	// Token is nil if the caller omitted it. Zero is invalid, so that a worker that has
	// lost its token does not pass for one that omits it.
	Token      *uint64 `json:"fencing_token"`
	InstanceID string  `json:"service_instance_id"`
	// hasRequestID is set if the caller has chosen the request's id.
	hasRequestID bool
}

// errLeaseLost is the error for any mutation of a lease that is not the caller's.
func errLeaseLost(op string) error { return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op} }

// resolveLease reads a request that names a lease, and finds it.
func (s *Server) resolveLease(ctx context.Context, e *exchange) (leaseclient.Call, leaseFields, *leaseclient.Lease, *leaseclient.Keeper, error) {
	var in struct {
		callFields
		leaseFields
	}
	fail := func(err error) (leaseclient.Call, leaseFields, *leaseclient.Lease, *leaseclient.Keeper, error) {
		return leaseclient.Call{}, leaseFields{}, nil, nil, err
	}
	if err := decode(e.body, &in, "request_id", "deadline_at", "lease_id", "fencing_token", "service_instance_id"); err != nil {
		return fail(err)
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return fail(err)
	}
	if err := leaseclient.ValidateIdentifier("lease_id", in.LeaseID); err != nil {
		return fail(err)
	}
	e.event.LeaseID = in.LeaseID
	in.hasRequestID = in.RequestID != ""
	if in.Token != nil && (*in.Token == 0 || *in.Token > leaseclient.MaxToken) {
		return fail(&leaseclient.InvalidError{Field: "fencing_token", Reason: "out of range"})
	}
	if in.InstanceID != "" {
		if err := leaseclient.ValidateIdentifier("service_instance_id", in.InstanceID); err != nil {
			return fail(err)
		}
	}
	if in.Token != nil {
		e.event.Token = *in.Token
	}
	if e.principal.Class == audit.ClassLocal {
		k := s.opts.Held.Find(in.LeaseID)
		if k == nil && s.opts.Held.IsResuming(in.LeaseID) {
			return fail(fence.ResumingError())
		}
		if k == nil {
			l, err := s.findFormerLease(ctx, e, &call, &in.leaseFields, in.hasRequestID)
			if err != nil {
				return fail(err)
			}
			return call, in.leaseFields, l, nil, nil
		}
		l := k.Lease()
		otherToken := in.Token != nil && *in.Token != l.Token
		otherInstance := in.InstanceID != "" && in.InstanceID != l.InstanceID
		if !e.principal.canUse(l.Identity) || otherToken || otherInstance {
			e.event.BackendHealth = audit.BackendNotAsked
			return fail(errLeaseLost(e.op.name))
		}
		e.event.SetLease(l)
		e.event.ResultingState = ""
		return call, in.leaseFields, &l, k, nil
	}
	if in.Token == nil {
		return fail(&leaseclient.InvalidError{Field: "fencing_token", Reason: "missing"})
	}
	if in.InstanceID == "" {
		return fail(&leaseclient.InvalidError{Field: "service_instance_id", Reason: "missing"})
	}
	e.event.InstanceID = in.InstanceID
	l, err := s.findLease(ctx, e, in.LeaseID, call.Deadline)
	if err != nil {
		return fail(err)
	}
	if l.PrincipalID != e.principal.Owner.PrincipalID || !e.principal.Covers(l.Identity) {
		return fail(errLeaseLost(e.op.name))
	}
	e.event.SetLease(*l)
	e.event.Token, e.event.ResultingState = *in.Token, ""
	return call, in.leaseFields, l, nil, nil
}

// findFormerLease finds a lease that this sidecar no longer holds, for a request on the control
// socket that may repeat an earlier one. It asks only for the first result, so a lease
// that another process holds is never changed.
func (s *Server) findFormerLease(ctx context.Context, e *exchange, call *leaseclient.Call, in *leaseFields, hasRequestID bool) (*leaseclient.Lease, error) {
	if !hasRequestID {
		e.event.BackendHealth = audit.BackendNotAsked
		return nil, errNotHeld(e.op.name)
	}
	l, err := s.findLease(ctx, e, in.LeaseID, call.Deadline)
	if err != nil {
		return nil, err
	}
	if l.PrincipalID != e.principal.Owner.PrincipalID || !e.principal.Covers(l.Identity) ||
		(in.Token != nil && *in.Token != l.Token) || (in.InstanceID != "" && in.InstanceID != l.InstanceID) {
		return nil, errNotHeld(e.op.name)
	}
	call.Repeated = true
	in.Token, in.InstanceID = &l.Token, l.InstanceID
	e.event.SetLease(*l)
	e.event.ResultingState = ""
	return l, nil
}

// errNotHeld is the error for a lease that this sidecar does not hold.
func errNotHeld(op string) error {
	return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op, Detail: "this sidecar does not hold that lease"}
}

// mapReplayError converts the error of a request that asked only for its first result: if there is
// none, the lease is lost.
func mapReplayError(op string, call leaseclient.Call, err error) error {
	if call.Repeated && leaseclient.CodeOf(err) == leaseclient.CodeNotFound {
		return errNotHeld(op)
	}
	return err
}

// findLease reads a lease by its id for a mutation. A missing lease is lease_lost.
func (s *Server) findLease(ctx context.Context, e *exchange, leaseID string, deadline time.Time) (*leaseclient.Lease, error) {
	in, err := s.opts.Store.Inspect(ctx, leaseclient.InspectRequest{LeaseID: leaseID, Deadline: deadline})
	if leaseclient.CodeOf(err) == leaseclient.CodeNotFound {
		return nil, errLeaseLost(e.op.name)
	}
	if err != nil {
		return nil, err
	}
	return &in.Lease, nil
}

// leaseResponse is the envelope of an operation on a lease.
func leaseResponse(e *exchange, code leaseclient.Code, l leaseclient.Lease, replayed bool, now leaseclient.StoreTime) *Success {
	e.event.SetLease(l)
	e.event.At, e.event.PreviousState = now, leaseclient.StateActive
	v := envelopeOf(l)
	return &Success{Code: code, Replayed: replayed, Lease: &v}
}

// renew extends a lease.
func (s *Server) renew(ctx context.Context, e *exchange) (*Success, error) {
	call, in, l, k, err := s.resolveLease(ctx, e)
	if err != nil {
		return nil, err
	}
	var r *leaseclient.Renewed
	if k != nil {
		r, err = k.Renew(ctx, call)
	} else {
		r, err = s.opts.Store.Renew(ctx, leaseclient.RenewRequest{
			Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: e.principal.Owner.PrincipalID, InstanceID: in.InstanceID, Token: *in.Token,
		})
	}
	if err != nil {
		return nil, mapReplayError(e.op.name, call, err)
	}
	if k == nil && !r.Replayed {
		s.quota.set(r.Lease, r.Lease.ExpiresAt.Sub(r.Now))
	}
	return leaseResponse(e, leaseclient.CodeRenewed, r.Lease, r.Replayed, r.Now), nil
}

func (s *Server) release(ctx context.Context, e *exchange) (*Success, error) {
	call, in, l, k, err := s.resolveLease(ctx, e)
	if err != nil {
		return nil, err
	}
	if k != nil && in.hasRequestID && s.isReusedRelease(ctx, call, *l) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeIdempotencyConflict, Op: e.op.name}
	}
	var r *leaseclient.Released
	if k != nil {
		r, err = k.Release(ctx, call)
	} else {
		r, err = s.opts.Store.Release(ctx, leaseclient.ReleaseRequest{
			Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: e.principal.Owner.PrincipalID, InstanceID: in.InstanceID, Token: *in.Token,
		})
	}
	if err != nil {
		return nil, mapReplayError(e.op.name, call, err)
	}
	if k == nil {
		s.quota.set(r.Lease, 0)
	}
	return leaseResponse(e, leaseclient.CodeReleased, r.Lease, r.Replayed, r.Now), nil
}

// reuseCheckTimeout bounds the question whether the id of a release was used before. The workers hear
// of the release only afterwards.
const reuseCheckTimeout = 250 * time.Millisecond

// isReusedRelease reports whether the id of a release was used with other inputs. A keeper stops
// before it sends its release, so the store's refusal would come too late to spare the lease. The
// question changes nothing. Without a timely answer, the release goes on.
func (s *Server) isReusedRelease(ctx context.Context, call leaseclient.Call, l leaseclient.Lease) bool {
	ctx, cancel := context.WithTimeout(ctx, min(reuseCheckTimeout, time.Until(call.Deadline)/2))
	defer cancel()
	call.Repeated = true
	_, err := s.opts.Store.Release(ctx, leaseclient.ReleaseRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	return leaseclient.CodeOf(err) == leaseclient.CodeIdempotencyConflict
}

// adopt verifies a lease that came in a dispatch envelope. On the control socket
// the sidecar commits under it from then on.
func (s *Server) adopt(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		callFields
		LockKey     string `json:"lock_key"`
		LeaseID     string `json:"lease_id"`
		Token       uint64 `json:"fencing_token"`
		ExpiresAt   string `json:"expires_at"`
		ExecutionID string `json:"execution_id"`
		TraceID     string `json:"trace_id"`
	}
	if err := decode(e.body, &in, "request_id", "deadline_at", "lock_key", "lease_id", "fencing_token", "expires_at", "execution_id", "trace_id"); err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	var at leaseclient.StoreTime
	if err := at.UnmarshalText([]byte(in.ExpiresAt)); err != nil {
		return nil, &leaseclient.InvalidError{Field: "expires_at", Reason: "must be a time such as 2026-08-05T12:00:00.000Z"}
	}
	r := leaseclient.AdoptRequest{
		LockKey: in.LockKey, LeaseID: in.LeaseID, Token: in.Token, ExpiresAt: at, ExecutionID: in.ExecutionID, TraceID: in.TraceID, Deadline: call.Deadline,
	}
	return s.adoptLease(ctx, e, r)
}

// adoptLease adopts the lease of an envelope.
func (s *Server) adoptLease(ctx context.Context, e *exchange, r leaseclient.AdoptRequest) (*Success, error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}
	e.event.LeaseID, e.event.Token, e.event.ExecutionID, e.event.TraceID = r.LeaseID, r.Token, r.ExecutionID, r.TraceID
	a, err := s.opts.Store.Adopt(ctx, r)
	if err != nil {
		return nil, err
	}
	if !e.principal.Covers(a.Lease.Identity) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "authorize"}
	}
	if e.principal.Class == audit.ClassLocal {
		if why := s.opts.Held.ClosedReason(); why != "" {
			e.event.BackendHealth = audit.BackendOK
			return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "adopt", Detail: why}
		}
		if s.opts.Held.Find(a.Lease.LeaseID) == nil && s.opts.Held.Count() >= s.opts.MaxLeases {
			return nil, &leaseclient.Error{
				Code: leaseclient.CodeRateLimited, Op: "adopt", RetryAfter: defaultRetryAfter, Detail: "too many active leases were acquired here",
			}
		}
		s.opts.Held.Adopt(a)
	}
	e.event.SetLease(a.Lease)
	e.event.At = a.Now
	v := envelopeOf(a.Lease)
	v.InstanceID = ""
	return &Success{Code: leaseclient.CodeAdopted, Lease: &v}, nil
}
