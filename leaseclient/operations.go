package leaseclient

import (
	"context"
	"errors"
	"time"
)

// Adopted is the result of [Adopter.Adopt]. It contains the lease store's current record of a lease
// that another process acquired and passed along with a job.
type Adopted struct {
	Lease Lease
	Now   StoreTime
	// Sent is the local boot clock reading (see [Clock]) from when the request was sent.
	Sent time.Duration
	// Renewable is true if the lease was granted by StarIntel, an external service that can share
	// locks with Fencerider. StarIntel doesn't know about Fencerider's record of the lease. The
	// adopting process must therefore renew the lease itself, and may also release it.
	Renewable bool
	// Predecessor is the ID of the lock's previous lease. See [Acquired].Predecessor.
	Predecessor string
}

// AdoptRequest asks to use a lease that another process acquired and passed along in a job's
// dispatch envelope. The caller may then commit under the lease, but only the process that acquired
// the lease renews or releases it.
//
// If the lease store shares its locks with StarIntel, leases granted by StarIntel can be adopted
// too. Only one client can adopt such a lease, and that client must renew it. Requests from other
// clients fail with [CodeConflict].
type AdoptRequest struct {
	// LockKey, LeaseID, Token, ExecutionID and TraceID must match the stored lease record.
	// ExpiresAt must not be later than the stored expiry time.
	LockKey     string
	LeaseID     string
	Token       uint64
	ExpiresAt   StoreTime
	ExecutionID string
	TraceID     string
	Deadline    time.Time
	// Identity is set instead of LockKey for a lease that StarIntel granted. In that case,
	// ExpiresAt, ExecutionID and TraceID are optional.
	Identity Identity
	// Borrow asks to write under a lease from StarIntel (an external lease service) without
	// becoming its renewer. The caller may commit under the lease, but must not renew or release
	// it.
	Borrow bool
}

// ErrUnadoptable means that a lease is still active in StarIntel but can't be adopted. It is
// wrapped in an error with the code [CodeLost]. The caller can acquire a new lease in its place by
// setting [AcquireRequest].Replaces.
var ErrUnadoptable = errors.New("the lease granted by StarIntel is still active but cannot be adopted")

// Adopter verifies leases that other processes acquired and passed along with a job.
type Adopter interface {
	// Adopt returns the stored record of the lease described by r. It fails with [CodeLost] if r
	// doesn't match the record, or if the lease is no longer active.
	Adopt(ctx context.Context, r AdoptRequest) (*Adopted, error)
}

// ListBy selects how a [ListRequest] filters leases.
type ListBy string

// These are the available filters: by owner, by key and by program. Every filter is restricted to
// one tenant and one program.
const (
	ListByOwner   ListBy = "owner"
	ListByTarget  ListBy = "target"
	ListByProgram ListBy = "program"
)

// ListRequest asks for one page of active leases.
type ListRequest struct {
	By ListBy
	// TenantID and ProgramID are required for every filter.
	TenantID, ProgramID string
	// PrincipalID is the lease owner to filter by. It is required for [ListByOwner].
	PrincipalID string
	// TargetNamespace and TargetID identify the key to filter by. They are required for
	// [ListByTarget].
	TargetNamespace, TargetID string
	// Cursor is [Listed.Next] from the previous page, or empty for the first page. It is opaque,
	// and authenticating it is the API layer's job. The lease store refuses a malformed cursor with
	// [CodeInvalid].
	Cursor string
	// Limit is the page size. Zero means [DefaultPage], and a value above [MaxPage] is refused.
	Limit    int
	Deadline time.Time
}

// These are the default and maximum page sizes for listing leases.
const (
	DefaultPage = 100
	MaxPage     = 500
)

// Listed is one page of active leases, in a stable order. Each lease was checked against its stored
// record, so inactive and corrupt leases are omitted.
type Listed struct {
	Leases []Lease
	// Next is the cursor for the next page, or empty on the last page. A short or empty page isn't
	// necessarily the last page.
	Next string
	Now  StoreTime
}

// HistoryRequest asks for one page of an identity's past leases, newest first.
type HistoryRequest struct {
	Identity Identity
	Cursor   string
	Limit    int
	Deadline time.Time
}

// Ended describes a past lease, which expired, was released or was revoked.
type Ended struct {
	Lease Lease
	// EndedAt is when the lease expired, was released or was revoked, according to the lease
	// store's clock.
	EndedAt StoreTime
	// Reason and Incident are set if an administrator revoked or force-released the lease.
	Reason, Incident string
	// EndedBy is the ID of the principal that released or revoked the lease. It is empty if the
	// lease expired.
	EndedBy string
}

// HistoryPage is one page of an identity's past leases.
type HistoryPage struct {
	Entries []Ended
	Next    string
	Now     StoreTime
}

// Reader lists active and past leases without modifying them.
type Reader interface {
	List(ctx context.Context, r ListRequest) (*Listed, error)
	History(ctx context.Context, r HistoryRequest) (*HistoryPage, error)
}

// InvalidateRequest asks to revoke or force-release a lease. The caller is responsible for
// authorizing the request. The lease store checks the lease ID and fencing token against the
// current lease, so the request can't invalidate a newer lease by mistake.
type InvalidateRequest struct {
	Call
	// To is the lease's new state: [StateReleased] to force-release it, or [StateRevoked] to revoke
	// it.
	To       State
	Identity Identity
	// LeaseID and Token identify the lease that the administrator saw and wants to invalidate.
	LeaseID string
	Token   uint64
	// Admin identifies the administrator who makes the request, and the administrator's own
	// credential.
	Admin Owner
	// Reason and Incident explain why the lease is being invalidated. At least one of them is
	// required, and neither may be longer than [MaxReasonBytes].
	Reason, Incident string
	// CorrelationID and DecisionID are included in the audit event, which is written atomically
	// with the invalidation.
	CorrelationID, DecisionID string
}

// Invalidated is the result of revoking or force-releasing a lease.
type Invalidated struct {
	// Lease is the lease record in its final state, released or revoked.
	Lease    Lease
	Replayed bool
	// InFlight is the number of the lock's commits that had been accepted but hadn't finished when
	// the lease was invalidated. Those writes may still reach CouchDB or RabbitMQ, but no new
	// commits are accepted under the lease.
	InFlight int
	Now      StoreTime
}

// Invalidator revokes and force-releases leases.
type Invalidator interface {
	// Invalidate revokes or force-releases the lease identified by r, and fails with [CodeLost] if
	// that lease is no longer active. The audit event is written in the same atomic step. When
	// Invalidate succeeds, both the change and the event are on disk.
	Invalidate(ctx context.Context, r InvalidateRequest) (*Invalidated, error)
	// InFlight returns the number of commits for id that have been accepted but haven't finished
	// yet.
	InFlight(ctx context.Context, id Identity, deadline time.Time) (int, error)
}

// Notice reports that a lease was released or revoked before its expiry.
type Notice struct {
	LockKey string
	LeaseID string
	Token   uint64
	// State is [StateReleased] or [StateRevoked].
	State State
	// Forced is true if an administrator force-released the lease, and false if its holder released
	// it.
	Forced bool
	// Gap means that notices may have been missed, for example during a reconnect. If Gap is true,
	// all other fields are empty.
	Gap bool
	// Turn means that the lock is free and that one of this process's jobs is next in line for it.
	// If Turn is true, the only other field that is set is LockKey. To receive these notices, a
	// process must subscribe with the same name that it sends in [Turn].Waiter.
	Turn bool
}

// Watcher streams notices about released and revoked leases. Notices only make processes react
// sooner. Safety doesn't depend on them, because the lease store checks the lease on every commit
// and renewal.
type Watcher interface {
	// Watch calls f for every notice, from a single goroutine, until ctx is done. It resubscribes
	// automatically, with backoff. Each time it subscribes, including the first time, it delivers a
	// [Notice] with Gap set, because it missed any earlier notices.
	Watch(ctx context.Context, f func(Notice)) error
}
