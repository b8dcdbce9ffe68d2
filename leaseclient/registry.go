package leaseclient

import (
	"context"
	"fmt"
)

// Registered is the [Registry] entry of one identity.
type Registered struct {
	Identity Identity
	// Token and LeaseID are those of the latest lease that committed anything.
	Token   uint64
	LeaseID string
	// RevokedThrough is the highest token whose lease was revoked, or released
	// without being brief or local; zero if there is none.
	RevokedThrough uint64
	// Requests names the acquisitions of the latest leases that committed, the
	// newest last, at most [MaxRegisteredRequests]. A store that has lost these
	// acquisitions does not grant them a second time.
	Requests []string
}

// MaxRegisteredRequests bounds [Registered].Requests.
const MaxRegisteredRequests = 16

// Highest is the highest token that the registry has seen for the identity.
func (r Registered) Highest() uint64 { return max(r.Token, r.RevokedThrough) }

// Registry is a second record of fencing tokens, independent of the lease store.
// Each identity has one entry, whose token only rises. If the store loses a grant
// and issues its token again, the registry detects that before anything is
// committed under the token.
//
// Every method is idempotent, so a caller retries after a lost response. After an
// error that is not documented here, the outcome is unknown. Implementations are
// safe for concurrent use.
type Registry interface {
	// Register notes that a lease is about to commit for the first time. It
	// fails with a [*RegistryError] when the entry of the identity does not allow
	// it; nothing was changed then. request names the acquisition of the lease; it is
	// empty for one with [AcquireRequest].Brief.
	Register(ctx context.Context, id Identity, token uint64, leaseID, request string) error
	// Revoke prevents the registration of this token and all lower ones.
	Revoke(ctx context.Context, id Identity, token uint64) error
	// Lookup returns the entry of an identity. For an unknown identity, only the
	// field Identity is set.
	Lookup(ctx context.Context, id Identity) (Registered, error)
	// Page returns the entries that follow the cursor after, in a stable order.
	// next is empty on the last page.
	Page(ctx context.Context, after string, limit int) (entries []Registered, next string, err error)
}

// BulkRevoker is a [Registry] in which many revocations can share a request.
type BulkRevoker interface {
	// RevokeAll is Revoke for one token of each identity. It returns the identities for which it has
	// succeeded. The caller passes the others to Revoke.
	RevokeAll(ctx context.Context, tokens map[Identity]uint64) (revoked []Identity, err error)
}

// RegistryError says that the registry knows more than the lease store does: the
// lease that asks is not the latest one.
type RegistryError struct {
	// Known is the registry entry that contradicts the lease.
	Known Registered
	// Token and LeaseID are those of the lease that asked.
	Token   uint64
	LeaseID string
}

// Error implements error. It names no lease: it may be somebody else's.
func (e *RegistryError) Error() string {
	switch {
	case e.Token <= e.Known.RevokedThrough:
		return fmt.Sprintf("the registry refuses everything up to fencing token %d, and this lease has %d", e.Known.RevokedThrough, e.Token)
	case e.Token == e.Known.Token:
		return fmt.Sprintf("the registry knows fencing token %d under another lease", e.Token)
	}
	return fmt.Sprintf("the registry knows fencing token %d, and this lease has %d", e.Known.Token, e.Token)
}
