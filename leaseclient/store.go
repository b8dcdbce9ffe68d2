package leaseclient

import (
	"context"
	"errors"
	"time"
)

// ErrDamaged is wrapped by the error of an operation that found a corrupt record. The record
// is unchanged, and nothing was granted.
var ErrDamaged = errors.New("record at the lease store is damaged")

// ErrForgotten is wrapped by the error of an operation that found that the store has lost
// acknowledged writes. The namespace is then closed until it is recovered.
var ErrForgotten = errors.New("lease store has lost what it acknowledged")

// ErrNotIdle is wrapped by the error of a release with [BriefRelease].IfIdle that has kept the lease.
var ErrNotIdle = errors.New("the lock has commits that have not ended")

// Acquired is the result of an acquisition.
type Acquired struct {
	// Lease is the grant as it was first made.
	Lease Lease
	// Replayed says that an earlier request with this id made the grant.
	Replayed bool
	// Current is the present state of the lease. If it is not [StateActive], the caller must
	// acquire again with a new request id.
	Current State
	// Now is the store's time of the decision.
	Now StoreTime
	// Sent is the boot time at which the request was sent. The local expiry counts from
	// here, never from the arrival of the reply.
	Sent time.Duration
	// Settled says that earlier leases have left no unfinished commit.
	Settled bool
	// Unregistered means that this brief lease could not be recorded in the registry, so its
	// writes would be refused.
	Unregistered bool
	// Predecessor is the id of the lock's previous lease. It is empty if the store cannot
	// rule out another lease in between. A token alone does not identify a lease, because a
	// store that has lost a grant issues its token again.
	Predecessor string
}

// Renewed is the result of a renewal.
type Renewed struct {
	Lease    Lease
	Replayed bool
	Now      StoreTime
	Sent     time.Duration
}

// Released is the result of a release.
type Released struct {
	Lease    Lease
	Replayed bool
	Now      StoreTime
	// Uncontested is set if the store knows that the lease was in the way of nobody but jobs that
	// report their [Turn]. The store can know that only for the lease of a job.
	Uncontested bool
}

// Inspected is the stored record for an identity or a lease id.
type Inspected struct {
	// Lease is the record, in state expired when its end has passed.
	Lease Lease
	Now   StoreTime
	// Sent is the boot time at which the request left, as in [Acquired].
	Sent time.Duration
}

// Store is the lease contract. Every method is one atomic step at the store,
// decides by the store's clock, and fails with an [*Error]:
//
//   - [CodeUnavailable]: nothing was changed.
//   - [CodeOutcomeUnknown]: the step may have taken effect. The same request id
//     resolves it; nothing in this package repeats it blindly.
//
// Implementations are safe for concurrent use.
type Store interface {
	// Acquire grants the lease if no unexpired one exists; else
	// [CodeConflict].
	Acquire(ctx context.Context, r AcquireRequest) (*Acquired, error)
	// Renew extends the lease of exactly this owner, instance and token; else
	// [CodeLost].
	Renew(ctx context.Context, r RenewRequest) (*Renewed, error)
	// Release releases the lease of exactly this owner, instance and token; else [CodeLost].
	// It never touches a successor.
	Release(ctx context.Context, r ReleaseRequest) (*Released, error)
	// Inspect by identity returns the active lease, or the last one if it has expired.
	// Inspect by lease id returns that lease in any state. Otherwise the error is
	// [CodeNotFound].
	Inspect(ctx context.Context, r InspectRequest) (*Inspected, error)
}
