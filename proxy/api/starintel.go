package api

import (
	"cmp"
	"context"
	"errors"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// adoptStarIntel handles a request to adopt a lease that was granted by StarIntel. Unlike adopt, it
// takes the lease's identity, because StarIntel's messages include neither a lock key nor an expiry
// time.
func (s *Server) adoptStarIntel(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		leaseclient.Identity
		callFields
		LeaseID     string `json:"lease_id"`
		Token       uint64 `json:"fencing_token"`
		ExecutionID string `json:"execution_id"`
		TraceID     string `json:"trace_id"`
	}
	if err := decode(e.body, &in,
		fieldNames([]string{"request_id", "deadline_at", "lease_id", "fencing_token", "execution_id", "trace_id"}, identityFields)...); err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	id, err := s.authorizeIdentity(e, in.Identity)
	if err != nil {
		return nil, err
	}
	out, err := s.adoptLease(ctx, e, leaseclient.AdoptRequest{
		Identity: id, LeaseID: in.LeaseID, Token: in.Token, ExecutionID: in.ExecutionID, TraceID: in.TraceID, Deadline: call.Deadline,
	})
	if leaseclient.CodeOf(err) != leaseclient.CodeLost || e.principal.Class != audit.ClassLocal {
		return out, err
	}
	return s.replaceStarIntelLease(ctx, e, err, leaseclient.AcquireRequest{
		Call: call, Identity: id, Owner: e.principal.Owner, Replaces: leaseclient.StarIntelLease{LeaseID: in.LeaseID, Token: in.Token},
		ExecutionID: cmp.Or(in.ExecutionID, deriveID("execution", call.RequestID)), JobID: deriveID("job", call.RequestID),
		TraceID: cmp.Or(in.TraceID, deriveID("trace", call.RequestID)),
	})
}

// replaceStarIntelLease is the fallback when a StarIntel lease can't be adopted. If that lease is
// still active, the sidecar acquires a lease of its own to replace it. Otherwise, the request
// succeeds only if it is a retry of a request that already replaced the lease.
func (s *Server) replaceStarIntelLease(ctx context.Context, e *exchange, refusal error, r leaseclient.AcquireRequest) (*Success, error) {
	r.Repeated = !errors.Is(refusal, leaseclient.ErrUnadoptable)
	a, err := s.acquireIfAdmitted(ctx, e, r, true, 0)
	if err != nil && !r.Repeated {
		return nil, err
	}
	if err != nil || a.Current != leaseclient.StateActive {
		return nil, refusal
	}
	e.event.SetLease(a.Lease)
	e.event.At = a.Now
	if err := s.opts.Held.Keep(ctx, a, Liveness{}); err != nil {
		return nil, err
	}
	v := envelopeOf(a.Lease)
	return &Success{Code: leaseclient.CodeAdopted, Replayed: a.Replayed, Lease: &v}, nil
}
