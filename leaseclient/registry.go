package leaseclient

import (
	"context"
	"fmt"
)

// Registered is what a [Registry] knows of one identity.
type Registered struct {
	Identity Identity
	// Token and LeaseID are those of the latest lease that committed anything.
	Token   uint64
	LeaseID string
	// RevokedThrough is the highest token that an administrator, or a recovery,
	// has taken the right to commit from; zero where none has.
	RevokedThrough uint64
	// Requests names the acquisitions of the latest leases that committed, at
	// most [MaxRegisteredRequests], the newest last: a store that has forgotten
	// them grants nothing under them again.
	Requests []string
}

// MaxRegisteredRequests bounds [Registered].Requests.
const MaxRegisteredRequests = 16

// Highest is the highest token that the registry has seen for the identity.
func (r Registered) Highest() uint64 { return max(r.Token, r.RevokedThrough) }

// Registry is the second witness of fencing tokens, independent of the lease
// store. Each identity has one entry, which is only ever raised. A store that has
// forgotten a grant, and gives its token out again, is found out by it before
// anything is committed under that token.
//
// Every method is idempotent, so a lost answer is resolved by asking again. An
// error other than those named says nothing about what was done. Implementations
// are safe for concurrent use.
type Registry interface {
	// Register notes that a lease is about to commit for the first time. It
	// fails with a [*RegistryError] when the entry of the identity does not allow
	// it; nothing was changed then. request names the acquisition of the lease; it is
	// empty for one with [AcquireRequest].Brief.
	Register(ctx context.Context, id Identity, token uint64, leaseID, request string) error
	// Revoke keeps everything up to a token from being registered from now on.
	Revoke(ctx context.Context, id Identity, token uint64) error
	// Lookup returns the entry of an identity; one that it does not know has only
	// its identity.
	Lookup(ctx context.Context, id Identity) (Registered, error)
	// Page returns entries in a stable order, those behind a place in it. Next is
	// empty on the last page.
	Page(ctx context.Context, after string, limit int) (entries []Registered, next string, err error)
}

// RegistryError says that the registry knows more than the lease store does: the
// lease that asks is not the latest one.
type RegistryError struct {
	// Known is the entry that stands against it.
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
