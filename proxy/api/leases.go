package api

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// maxMillis is the largest duration in milliseconds that a request may contain. The limit prevents
// time.Duration from overflowing.
const maxMillis = int64(1<<62) / int64(time.Millisecond)

// parseMillis converts a request field in milliseconds to a duration, and checks its range.
func parseMillis(field string, v int64) (time.Duration, error) {
	if v < 0 || v > maxMillis {
		return 0, &leaseclient.InvalidError{Field: field, Reason: "out of range"}
	}
	return time.Duration(v) * time.Millisecond, nil
}

// parsePositiveMillis converts an optional request field in milliseconds to a duration. It returns
// zero if the field was omitted; a field that is present must be positive.
func parsePositiveMillis(field string, v *int64) (time.Duration, error) {
	if v == nil {
		return 0, nil
	}
	if *v == 0 {
		return 0, &leaseclient.InvalidError{Field: field, Reason: "out of range"}
	}
	return parseMillis(field, *v)
}

// leaseFields holds the fields that identify the lease in a renew or release request.
type leaseFields struct {
	LeaseID string `json:"lease_id"`
	// Token is the fencing token, or nil if the caller omitted it. Zero is refused, so that a
	// worker that has lost its token isn't treated as if it had omitted the field on purpose.
	Token      *uint64 `json:"fencing_token"`
	InstanceID string  `json:"service_instance_id"`
	// hasRequestID is set if the caller supplied a request ID, in which case the request may be a
	// retry.
	hasRequestID bool
}

// errLeaseLost returns the error for a request to modify a lease that doesn't exist or that the
// caller isn't allowed to modify.
func errLeaseLost(op string) error { return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op} }

// resolveLease parses a renew or release request, looks up its lease, and checks that the caller
// may modify the lease. If the request comes from the local worker and this sidecar holds the
// lease, it also returns the lease's keeper (its background renewer). Otherwise the keeper is nil.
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

// findFormerLease looks up a lease that this sidecar no longer holds. A control socket request for
// such a lease may be a retry of an earlier renew or release. findFormerLease sets call.Repeated,
// which tells the store to return only the original result. The request therefore can't modify a
// lease that another process holds.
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

// errNotHeld returns the lease_lost error for a lease that this sidecar doesn't hold.
func errNotHeld(op string) error {
	return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op, Detail: "this sidecar does not hold a lease with that ID"}
}

// mapReplayError converts a not-found error to lease_lost if the call was only looking up the
// result of an earlier request. It returns any other error unchanged.
func mapReplayError(op string, call leaseclient.Call, err error) error {
	if call.Repeated && leaseclient.CodeOf(err) == leaseclient.CodeNotFound {
		return errNotHeld(op)
	}
	return err
}

// findLease reads the lease that a request wants to modify. It returns lease_lost if the store has
// no lease with that ID.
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

// leaseResponse builds the response to a successful renew or release, and adds the lease to the
// request's audit event.
func leaseResponse(e *exchange, code leaseclient.Code, l leaseclient.Lease, replayed bool, now leaseclient.StoreTime) *Success {
	e.event.SetLease(l)
	e.event.At, e.event.PreviousState = now, leaseclient.StateActive
	v := envelopeOf(l)
	return &Success{Code: code, Replayed: replayed, Lease: &v}
}

// renew handles a request to extend a lease's expiry.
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

// reuseCheckTimeout is the timeout for checking whether a release's request ID was used before. It
// is short because the check delays the release, and with it the notification to workers.
const reuseCheckTimeout = 250 * time.Millisecond

// isReusedRelease reports whether a release's request ID was already used with different inputs, in
// which case the store would refuse the release. This has to be checked in advance, because the
// sidecar stops renewing a lease before it sends the release. Even a refused release would
// therefore lose the lease.
//
// The check is read-only. If it times out, the result is false and the release proceeds.
func (s *Server) isReusedRelease(ctx context.Context, call leaseclient.Call, l leaseclient.Lease) bool {
	ctx, cancel := context.WithTimeout(ctx, min(reuseCheckTimeout, time.Until(call.Deadline)/2))
	defer cancel()
	call.Repeated = true
	_, err := s.opts.Store.Release(ctx, leaseclient.ReleaseRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	return leaseclient.CodeOf(err) == leaseclient.CodeIdempotencyConflict
}

// adopt verifies a lease that another process acquired and sent along with a job, in the job's
// dispatch envelope. If the request came over the control socket, the sidecar then accepts writes
// under that lease.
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
		return nil, &leaseclient.InvalidError{Field: "expires_at", Reason: "must be a timestamp such as 2026-08-05T12:00:00.000Z"}
	}
	r := leaseclient.AdoptRequest{
		LockKey: in.LockKey, LeaseID: in.LeaseID, Token: in.Token, ExpiresAt: at, ExecutionID: in.ExecutionID, TraceID: in.TraceID, Deadline: call.Deadline,
	}
	return s.adoptLease(ctx, e, r)
}

// adoptLease verifies a lease with the store and checks that it is in the caller's scope. For a
// request from the local worker, it also adds the lease to those that the sidecar holds.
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
				Code: leaseclient.CodeRateLimited, Op: "adopt", RetryAfter: defaultRetryAfter, Detail: "too many active leases; " +
					"release some, or raise FENCERIDER_LEASES_MAX",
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
