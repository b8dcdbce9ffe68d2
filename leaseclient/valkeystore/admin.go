package valkeystore

import (
	"context"
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// maxAuditEvents is roughly how many force-releases and revocations each shard's audit stream
// retains.
const maxAuditEvents = 10_000

// Invalidate implements [leaseclient.Invalidator].
func (s *Store) Invalidate(ctx context.Context, r leaseclient.InvalidateRequest) (*leaseclient.Invalidated, error) {
	op := "force_release"
	if r.To == leaseclient.StateRevoked {
		op = "revoke"
	}
	if err := r.Validate(); err != nil {
		return nil, err
	}
	key := r.Identity.LockKey()
	c := call{
		op: op, script: scripts.invalidate, lockKey: key, identity: r.Identity, deadline: r.Deadline, repeated: r.Repeated, durable: true,
		args: func(*layout, int) []string {
			return append(identityArgs(r.Identity),
				r.Digest(), requestName(op, digestText(key), r.Admin.PrincipalID, r.RequestID),
				r.LeaseID, strconv.FormatUint(r.Token, 10), millis(s.opts.Policy.RetryWindow),
				op, string(r.To), r.Admin.PrincipalID, r.Admin.ClientID, r.Admin.CredentialID, r.Admin.InstanceID,
				r.Reason, r.Incident, r.RequestID, r.CorrelationID, r.DecisionID, strconv.Itoa(maxAuditEvents))
		},
	}
	a, err := s.do(ctx, c)
	if err != nil {
		return nil, err
	}
	switch a.code {
	case "lease_invalidated":
		v := a.reader()
		out := &leaseclient.Invalidated{Replayed: v.text() == "replayed", InFlight: v.count(), Now: a.now}
		if out.Lease, err = v.lease(key, r.LeaseID); err != nil {
			return nil, outcomeUnknown(op, err)
		}
		s.recordLeaseEnd(r.LeaseID)
		if s.opts.Registry != nil {
			// Record the revocation in the registry too, so that the lease is still refused if
			// Valkey loses the revocation in a restart or failover.
			if err := s.opts.Registry.Revoke(ctx, r.Identity, r.Token); err != nil {
				return nil, outcomeUnknown(op, fmt.Errorf("record the revocation in the registry: %w", err))
			}
			if err := s.invalidateAgain(ctx, c); err != nil {
				return nil, outcomeUnknown(op, err)
			}
		}
		return out, nil
	case "lease_lost":
		return nil, &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	case "idempotency_conflict":
		return nil, &leaseclient.Error{Code: leaseclient.CodeIdempotencyConflict, Op: op}
	case "access_denied":
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeAccessDenied, Op: op,
			Detail: "The lease was acquired with this credential. Release it normally, " +
				"or use another credential to revoke or force-release it",
		}
	}
	return nil, outcomeUnknown(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// invalidateAgain repeats a revocation or force-release in Valkey after the registry has recorded
// it. This closes a race in which Valkey loses the first revocation, and the lease holder checks
// the registry just before the revocation is recorded there.
//
// The repeat doesn't wait for the disk, because the holder checks the registry again after any
// later restart or failover. The model in e2e/model calls this rule SECOND_REVOKE.
func (s *Store) invalidateAgain(ctx context.Context, c call) error {
	c.durable = false
	a, err := s.do(ctx, c)
	if err == nil && a.code != "lease_invalidated" && a.code != "lease_lost" {
		return fmt.Errorf("unexpected reply %q from a Valkey script", a.code)
	}
	return err
}
