package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// acquire handles a request to acquire a lease. If another lease holds the lock, acquire waits for
// up to the request's wait_ms.
func (s *Server) acquire(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		leaseclient.Identity
		callFields
		TTL         *int64         `json:"ttl_ms"`
		Lifetime    *int64         `json:"maximum_lifetime_ms"`
		Wait        int64          `json:"wait_ms"`
		InstanceID  string         `json:"service_instance_id"`
		ExecutionID string         `json:"execution_id"`
		JobID       string         `json:"job_id"`
		TraceID     string         `json:"trace_id"`
		Metadata    map[string]any `json:"metadata"`
		Heartbeat   *int64         `json:"heartbeat_ms"`
		Bind        string         `json:"bind"`
	}
	if err := decode(e.body, &in, fieldNames([]string{
		"request_id", "deadline_at", "ttl_ms", "maximum_lifetime_ms", "wait_ms", "service_instance_id", "execution_id", "job_id", "trace_id", "metadata",
		"heartbeat_ms", "bind",
	}, identityFields)...); err != nil {
		return nil, err
	}
	ttl, err := parsePositiveMillis("ttl_ms", in.TTL)
	if err != nil {
		return nil, err
	}
	life, err := parsePositiveMillis("maximum_lifetime_ms", in.Lifetime)
	if err != nil {
		return nil, err
	}
	wait, err := parseMillis("wait_ms", in.Wait)
	if err != nil {
		return nil, err
	}
	liveness, err := parseLiveness(e, in.Heartbeat, in.Bind)
	if err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, wait)
	if err != nil {
		return nil, err
	}
	id, err := s.authorizeIdentity(e, in.Identity)
	if err != nil {
		return nil, err
	}
	e.event.RequestedTTL = ttl.Milliseconds()
	or := func(v, prefix string) string {
		if v == "" {
			return deriveID(prefix, call.RequestID)
		}
		return v
	}
	owner := e.principal.Owner
	if owner.InstanceID == "" {
		owner.InstanceID = or(in.InstanceID, "instance")
	} else if in.InstanceID != "" && in.InstanceID != owner.InstanceID {
		return nil, &leaseclient.InvalidError{Field: "service_instance_id", Reason: "does not match this sidecar's instance ID; " +
			"omit the field"}
	}
	r := leaseclient.AcquireRequest{
		Call: call, Identity: id, Owner: owner, TTL: ttl, MaxLifetime: life, Local: e.principal.Class == audit.ClassLocal,
		ExecutionID: or(in.ExecutionID, "execution"), JobID: or(in.JobID, "job"), TraceID: or(in.TraceID, "trace"), Metadata: in.Metadata,
	}
	if err := r.Validate(); err != nil {
		return nil, err
	}
	e.event.InstanceID, e.event.ExecutionID, e.event.JobID, e.event.TraceID = owner.InstanceID, r.ExecutionID, r.JobID, r.TraceID
	a, err := s.acquireIfAdmitted(ctx, e, r, in.RequestID != "", wait)
	if err != nil {
		return nil, err
	}
	if a.Current == leaseclient.StateActive {
		if e.principal.Class == audit.ClassLocal {
			keep, cancel := ctx, context.CancelFunc(func() {})
			if in.Deadline != "" {
				keep, cancel = context.WithDeadline(ctx, call.Deadline)
			}
			defer cancel()
			if err := s.opts.Held.Keep(keep, a, liveness); err != nil {
				e.event.SetLease(a.Lease)
				return nil, err
			}
		} else {
			s.quota.set(a.Lease, a.Lease.ExpiresAt.Sub(a.Now))
		}
	}
	e.event.SetLease(a.Lease)
	e.event.At, e.event.ResultingState = a.Now, a.Current
	v := envelopeOf(a.Lease)
	v.State = a.Current
	return &Success{Code: leaseclient.CodeAcquired, Replayed: a.Replayed, Lease: &v, CurrentState: a.Current}, nil
}

// acquireIfAdmitted acquires a lease if the sidecar is accepting new leases and the principal is
// within its quota. A retry of a request that was already granted bypasses both checks and returns
// the original result. hasRequestID reports whether the caller supplied the request ID; a request
// without one can't be a retry.
func (s *Server) acquireIfAdmitted(ctx context.Context, e *exchange, r leaseclient.AcquireRequest, hasRequestID bool,
	wait time.Duration) (*leaseclient.Acquired, error) {
	done, ok := s.quota.admit(r.Owner.PrincipalID, r.RequestID)
	defer done()
	var refusal error
	if why := s.opts.Held.ClosedReason(); why != "" {
		refusal = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "acquire", Detail: why}
	} else if !ok || (e.principal.Class == audit.ClassLocal && s.opts.Held.Count() >= s.opts.MaxLeases) {
		refusal = &leaseclient.Error{
			Code: leaseclient.CodeRateLimited, Op: "acquire", RetryAfter: defaultRetryAfter, Detail: "too many active leases; " +
				"release some, or raise FENCERIDER_LEASES_MAX",
		}
	}
	if refusal == nil {
		return s.opts.Waiter.Acquire(ctx, r, wait)
	}
	if hasRequestID {
		r.Repeated = true
		a, err := s.opts.Store.Acquire(ctx, r)
		if leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
			return a, err
		}
	}
	e.event.BackendHealth = audit.BackendNotAsked
	return nil, refusal
}

// The allowed range for heartbeat_ms in an acquire request.
const (
	minHeartbeat = time.Second
	maxHeartbeat = time.Hour
)

// parseLiveness validates the heartbeat_ms and bind fields of an acquire request, which tell the
// sidecar to release the lease if the worker hangs or disconnects.
func parseLiveness(e *exchange, heartbeat *int64, bind string) (Liveness, error) {
	h, err := parsePositiveMillis("heartbeat_ms", heartbeat)
	if err != nil {
		return Liveness{}, err
	}
	local := e.principal.Class == audit.ClassLocal
	switch {
	case h != 0 && (h < minHeartbeat || h > maxHeartbeat):
		return Liveness{}, &leaseclient.InvalidError{
			Field: "heartbeat_ms", Reason: fmt.Sprintf("must be from %d to %d", minHeartbeat.Milliseconds(), maxHeartbeat.Milliseconds()),
		}
	case h != 0 && !local:
		return Liveness{},
			&leaseclient.InvalidError{Field: "heartbeat_ms", Reason: "is only supported on the control socket without an API key; " +
				"clients with an API key must renew their own leases"}
	case bind != "" && bind != "connection":
		return Liveness{}, &leaseclient.InvalidError{Field: "bind", Reason: `must be "connection"`}
	case bind != "" && !local:
		return Liveness{}, &leaseclient.InvalidError{Field: "bind", Reason: "is only supported on the control socket without an API key; " +
			"clients with an API key must renew their own leases"}
	case bind != "" && e.closesConn:
		return Liveness{}, &leaseclient.InvalidError{Field: "bind", Reason: "requires a keep-alive connection, " +
			"but this request closes its connection after the response"}
	}
	return Liveness{Heartbeat: h, Connection: bind != ""}, nil
}

// deriveID returns the default for an ID that the caller omitted. The default is derived from the
// request ID, so that a retry has the same inputs as the original request.
func deriveID(prefix, requestID string) string {
	id := prefix + "_" + strings.TrimPrefix(requestID, "request_")
	if len(id) > leaseclient.MaxIdentifierBytes {
		sum := sha256.Sum256([]byte(requestID))
		id = prefix + "_" + hex.EncodeToString(sum[:])
	}
	return id
}
