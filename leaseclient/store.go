package leaseclient

import (
	"context"
	"errors"
	"time"
)

// ErrDamaged means that an operation found a corrupt record in the lease store. The operation left
// the record unchanged and granted no lease. It is returned wrapped in an [*Error].
var ErrDamaged = errors.New("a record in the lease store is corrupt")

// ErrForgotten means that the lease store has lost writes that it had acknowledged. The namespace
// is then closed to clients until an operator recovers it. It is returned wrapped in an [*Error].
var ErrForgotten = errors.New("the lease store has lost acknowledged writes")

// ErrNotIdle means that a release with [BriefRelease].IfIdle didn't release the lease, because the
// lock wasn't idle. It is returned wrapped in an [*Error].
var ErrNotIdle = errors.New("the lock has unfinished writes")

// Acquired is the result of acquiring a lease.
type Acquired struct {
	// Lease is the lease as it was originally granted.
	Lease Lease
	// Replayed is true if this request was a retry, and an earlier request with the same ID had
	// already acquired the lease.
	Replayed bool
	// Current is the lease's current state, which can differ from Lease.State if the request was a
	// retry. If it isn't [StateActive], the caller must acquire a new lease with a new request ID.
	Current State
	// Now is the time at which the lease store processed the request, according to its own clock.
	Now StoreTime
	// Sent is the local boot clock reading (see [Clock]) from when the request was sent. Measure
	// the lease's remaining time from Sent, never from when the reply arrived.
	Sent time.Duration
	// Settled is true if the lock has no unfinished commits from earlier leases.
	Settled bool
	// Unregistered is true if a lease acquired with [AcquireRequest].Brief couldn't be recorded in
	// the registry, so writes under the lease would be refused.
	Unregistered bool
	// Predecessor is the ID of the lock's previous lease. It is empty if the lease store can't be
	// sure which lease came immediately before this one. The fencing token alone can't identify the
	// previous lease, because a lease store that has lost data may issue the same token twice.
	Predecessor string
}

// Renewed is the result of renewing a lease.
type Renewed struct {
	Lease    Lease
	Replayed bool
	Now      StoreTime
	Sent     time.Duration
}

// Released is the result of releasing a lease.
type Released struct {
	Lease    Lease
	Replayed bool
	Now      StoreTime
	// Uncontested is true if the lease store knows that no one was waiting for the lock. Waiting
	// jobs that report their position in line (see [Turn]) don't count. The store can determine
	// this only for a lease that was acquired for a job.
	Uncontested bool
}

// Inspected is the result of looking up a lease by its identity or lease ID.
type Inspected struct {
	// Lease is the stored lease record. Its State is [StateExpired] if the lease has run past its
	// expiry time.
	Lease Lease
	Now   StoreTime
	// Sent is the local boot clock reading (see [Clock]) from when the request was sent.
	Sent time.Duration
}

// Store acquires, renews, releases and inspects leases. Every method is atomic, uses the lease
// store's clock, and returns errors of type [*Error]. Two error codes indicate a failure of the
// store itself:
//
//   - [CodeUnavailable] means that nothing was changed.
//   - [CodeOutcomeUnknown] means that the operation may have taken effect. To find out, resend the
//     request with the same request ID. This package never does that automatically.
//
// Implementations must be safe for concurrent use.
type Store interface {
	// Acquire grants a lease on the identity. It fails with [CodeConflict] if the identity already
	// has an unexpired lease.
	Acquire(ctx context.Context, r AcquireRequest) (*Acquired, error)
	// Renew extends a lease. It fails with [CodeLost] unless the request's owner, instance and
	// fencing token all match the active lease.
	Renew(ctx context.Context, r RenewRequest) (*Renewed, error)
	// Release releases a lease. It fails with [CodeLost] unless the request's owner, instance and
	// fencing token all match the active lease, so it can never release a newer lease.
	Release(ctx context.Context, r ReleaseRequest) (*Released, error)
	// Inspect looks up a lease. Given an identity, it returns the active lease, or the most recent
	// lease if that lease expired. Given a lease ID, it returns that lease in any state. If there
	// is no such lease, it fails with [CodeNotFound].
	Inspect(ctx context.Context, r InspectRequest) (*Inspected, error)
}
