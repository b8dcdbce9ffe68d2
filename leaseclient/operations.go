package leaseclient

import (
	"context"
	"errors"
	"time"
)

// Adopted is a lease that came in a dispatch envelope, as the store holds it.
type Adopted struct {
	Lease Lease
	Now   StoreTime
	// Sent is the boot time at which the request left, as in [Acquired].
	Sent time.Duration
	// Renewable means that StarIntel has granted the lease. StarIntel does not
	// know the adopter's store, so the adopter renews the lease and may release
	// it.
	Renewable bool
	// Predecessor is the id of the lease before this one, as in [Acquired].
	Predecessor string
}

// AdoptRequest presents a lease that another process acquired and passed on in
// a dispatch envelope. The adopter may commit under the lease, but only the
// acquirer renews or releases it.
//
// A store that shares its locks with StarIntel also takes leases that StarIntel has granted.
// Such a lease has one adopter, which renews it; every other store gets [CodeConflict].
type AdoptRequest struct {
	// LockKey, LeaseID, Token, ExecutionID and TraceID must be those of the
	// record; ExpiresAt must not be later than the record says.
	LockKey     string
	LeaseID     string
	Token       uint64
	ExpiresAt   StoreTime
	ExecutionID string
	TraceID     string
	Deadline    time.Time
	// Identity replaces LockKey in StarIntel's envelopes. ExpiresAt,
	// ExecutionID and TraceID are optional then.
	Identity Identity
	// Borrow asks for a lease of StarIntel without becoming its adopter. The caller
	// may commit under the lease, and must neither renew nor release it.
	Borrow bool
}

// ErrUnadoptable is wrapped by the [CodeLost] error for a lease that is active
// in StarIntel but cannot be adopted. An acquisition can replace that lease;
// see [AcquireRequest].
var ErrUnadoptable = errors.New("the lease of StarIntel cannot be adopted")

// Adopter verifies leases of dispatch envelopes.
type Adopter interface {
	// Adopt returns the active record. It fails with [CodeLost] if the envelope
	// differs from the record, or if the lease has ended.
	Adopt(ctx context.Context, r AdoptRequest) (*Adopted, error)
}

// ListBy names the trusted filter of a listing.
type ListBy string

// The filters. Every one is within one tenant and one program.
const (
	ListByOwner   ListBy = "owner"
	ListByTarget  ListBy = "target"
	ListByProgram ListBy = "program"
)

// ListRequest asks for one page of active leases.
type ListRequest struct {
	By ListBy
	// TenantID and ProgramID are always set.
	TenantID, ProgramID string
	// PrincipalID is set for [ListByOwner].
	PrincipalID string
	// TargetNamespace and TargetID are set for [ListByTarget].
	TargetNamespace, TargetID string
	// Cursor is [Listed.Next] of the previous page, or empty. It is opaque, and
	// the API layer authenticates it. A store refuses a cursor that it cannot
	// have issued with [CodeInvalid].
	Cursor string
	// Limit is the size of the page: zero means [DefaultPage], more than
	// [MaxPage] is refused.
	Limit    int
	Deadline time.Time
}

// Bounds of a page.
const (
	DefaultPage = 100
	MaxPage     = 500
)

// Listed is one page of leases in a stable order. Every row was validated
// against its record. Ended and corrupt leases are left out.
type Listed struct {
	Leases []Lease
	// Next continues the listing; it is empty on the last page. A page may be
	// short, even empty, and still have a next one.
	Next string
	Now  StoreTime
}

// HistoryRequest asks for one page of the terminal records of an identity,
// newest first.
type HistoryRequest struct {
	Identity Identity
	Cursor   string
	Limit    int
	Deadline time.Time
}

// Ended is a terminal record.
type Ended struct {
	Lease Lease
	// EndedAt is the store time at which the lease ended or expired.
	EndedAt StoreTime
	// Reason and Incident are set if an administrator ended the lease.
	Reason, Incident string
	// EndedBy is the principal that ended the lease. It is empty for an expired
	// lease.
	EndedBy string
}

// HistoryPage is one page of terminal records.
type HistoryPage struct {
	Entries []Ended
	Next    string
	Now     StoreTime
}

// Reader lists active and past leases. It changes nothing.
type Reader interface {
	List(ctx context.Context, r ListRequest) (*Listed, error)
	History(ctx context.Context, r HistoryRequest) (*HistoryPage, error)
}

// InvalidateRequest takes a lease away from its holder. The caller must have
// authorized the request. The store compares the lease id and the token with
// the record, so a later lease is never ended by mistake.
type InvalidateRequest struct {
	Call
	// To is [StateReleased] for a force-release, [StateRevoked] for a revoke.
	To       State
	Identity Identity
	// LeaseID and Token are those of the lease that was observed.
	LeaseID string
	Token   uint64
	// Admin is the administrator who asks, with their own credential.
	Admin Owner
	// Reason or Incident must be given; each is at most [MaxReasonBytes].
	Reason, Incident string
	// CorrelationID and DecisionID go into the audit event that the same step
	// writes.
	CorrelationID, DecisionID string
}

// Invalidated is the result of a force-release or a revoke.
type Invalidated struct {
	// Lease is the terminal record.
	Lease    Lease
	Replayed bool
	// InFlight is how many accepted commits of the lock were unfinished at
	// that instant. They may still arrive; nothing new is accepted.
	InFlight int
	Now      StoreTime
}

// Invalidator takes leases away.
type Invalidator interface {
	// Invalidate ends exactly the observed lease; else [CodeLost]. Its audit
	// event is written in the same step, and success means that both are on
	// disk.
	Invalidate(ctx context.Context, r InvalidateRequest) (*Invalidated, error)
	// InFlight is how many accepted commits of an identity are unfinished now.
	InFlight(ctx context.Context, id Identity, deadline time.Time) (int, error)
}

// Notice reports that a lease was released or revoked before its expiry.
type Notice struct {
	LockKey string
	LeaseID string
	Token   uint64
	// State is [StateReleased] or [StateRevoked].
	State State
	// Forced distinguishes a force-release from a release by the holder.
	Forced bool
	// Gap means that notices may have been missed, as after a reconnect. All
	// other fields are empty then.
	Gap bool
	// Turn means that the lock is free for a job of this process. Only LockKey is
	// set then. A process gets such notices only if it watches under its name.
	Turn bool
}

// Watcher pushes notices. They only save time: safety does not depend on them,
// because the store checks every commit and renewal.
type Watcher interface {
	// Watch calls f for every notice, from one goroutine, until ctx ends. It
	// resubscribes by itself, with backoff. After each subscription, the first
	// included, it reports a [Notice] with Gap, because earlier notices were
	// missed.
	Watch(ctx context.Context, f func(Notice)) error
}
