package leaseclient

import (
	"context"
	"errors"
)

// ErrRegistryBehind means that the registry has lost data. The lease store has reserved a range of
// fencing tokens (see [Reservation]), but the registry has no record of that.
var ErrRegistryBehind = errors.New("the registry has lost its records of reserved fencing token ranges")

// Shard identifies a shard by its number and by the total number of shards in the namespace. The
// total is included because a namespace can be recreated with a different number of shards, which
// assigns locks to shards differently.
type Shard struct{ Number, Of int }

// Reservation records the range of fencing tokens that one shard has reserved in a [Reserver]. The
// zero value means that the shard has never reserved any tokens.
type Reservation struct {
	// Ceiling is the highest fencing token that the shard may have granted.
	Ceiling uint64
	// History identifies the period in which the latest reservation was made. A new period, called
	// a Valkey history, starts with each restart, failover or recovery of the lease store.
	History string
	// Floor is the highest fencing token that may have been granted before the lease store's last
	// restart, failover or recovery.
	Floor uint64
	// Voided marks invalidated leases: a lease is invalid if its fencing token is at most Voided.
	Voided uint64
}

// Reserver is a [Registry] that also stores an upper bound, or ceiling, for each shard's fencing
// tokens. The lease store raises the ceiling before it grants any token above it.
type Reserver interface {
	// Reserve atomically updates a shard's reservation. It passes the current reservation to next
	// and stores the result. If another process updates the reservation concurrently, Reserve calls
	// next again with the new value, so on success, the final call to next saw the latest
	// reservation. If next returns an error, Reserve stops and returns an error.
	Reserve(ctx context.Context, shard Shard, next func(known Reservation) (Reservation, error)) error
	// Ceilings returns the highest reserved fencing token of each shard that has a reservation.
	Ceilings(ctx context.Context) (map[Shard]uint64, error)
}
