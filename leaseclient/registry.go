package leaseclient

import (
	"context"
	"fmt"
)

// Registered is the [Registry] entry for one identity.
type Registered struct {
	Identity Identity
	// Token and LeaseID identify the most recent lease under which a write was committed.
	Token   uint64
	LeaseID string
	// RevokedThrough is the fencing token of the newest lease that was revoked or released, or zero
	// if there is none. Releases of per-job leases ([AcquireRequest].Brief) and local leases
	// ([AcquireRequest].Local) aren't counted.
	RevokedThrough uint64
	// Requests identifies the acquire requests behind the most recent leases that committed a
	// write. It holds at most [MaxRegisteredRequests] items, oldest first. If the lease store loses
	// its own record of such a request, this list stops a retry of the request from being granted a
	// second lease.
	Requests []string
}

// MaxRegisteredRequests is the maximum length of [Registered].Requests.
const MaxRegisteredRequests = 16

// Highest returns the highest fencing token that the registry has recorded for the identity.
func (r Registered) Highest() uint64 { return max(r.Token, r.RevokedThrough) }

// Registry is a second record of fencing tokens, stored independently of the lease store. It has
// one entry per identity, and the entry's token only increases. If the lease store loses data and
// issues a token twice, the registry detects the duplicate before anything is committed under it.
//
// Every method is idempotent, so callers can retry after a lost response. After any error that
// isn't documented here, the operation may or may not have taken effect. Implementations must be
// safe for concurrent use.
type Registry interface {
	// Register records that a lease is about to make its first commit. If the identity's entry
	// shows that the lease is stale, Register changes nothing and returns a [*RegistryError]. The
	// request argument identifies the request that acquired the lease, and is empty for a lease
	// acquired with [AcquireRequest].Brief.
	Register(ctx context.Context, id Identity, token uint64, leaseID, request string) error
	// Revoke prevents the given fencing token, and all lower tokens, from being registered for id.
	Revoke(ctx context.Context, id Identity, token uint64) error
	// Lookup returns the registry entry for id. If there is no entry, only the result's Identity
	// field is set.
	Lookup(ctx context.Context, id Identity) (Registered, error)
	// Page returns up to limit entries following the given cursor, in a stable order. The returned
	// cursor is empty on the last page.
	Page(ctx context.Context, after string, limit int) (entries []Registered, next string, err error)
}

// BulkRevoker is implemented by a [Registry] that can revoke many fencing tokens in one request.
type BulkRevoker interface {
	// RevokeAll is a batch version of [Registry.Revoke] that takes one fencing token per identity.
	// It returns the identities for which it succeeded. The caller should call Revoke individually
	// for the rest.
	RevokeAll(ctx context.Context, tokens map[Identity]uint64) (revoked []Identity, err error)
}

// RegistryError means that the registry refused a lease because it has a record of a newer lease or
// a revocation that the lease store is unaware of.
type RegistryError struct {
	// Known is the registry entry that conflicts with the refused lease.
	Known Registered
	// Token and LeaseID identify the refused lease.
	Token   uint64
	LeaseID string
}

// Error implements error. The message omits lease IDs, because they may belong to another owner.
func (e *RegistryError) Error() string {
	switch {
	case e.Token <= e.Known.RevokedThrough:
		return fmt.Sprintf("the registry has invalidated all fencing tokens up to %d, including this lease's token %d",
			e.Known.RevokedThrough, e.Token)
	case e.Token == e.Known.Token:
		return fmt.Sprintf("the registry shows that fencing token %d was already used by another lease", e.Token)
	}
	return fmt.Sprintf("the registry has recorded fencing token %d, which is newer than this lease's token %d", e.Known.Token, e.Token)
}
