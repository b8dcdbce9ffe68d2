package leaseclient

import (
	"context"
	"errors"
)

// DefaultMaxQuarantined is the number of commits at which the quarantine of a lock is full.
const DefaultMaxQuarantined = 1000

// ErrQuarantineFull is wrapped by the error of a Begin while the quarantine of the lock is full.
var ErrQuarantineFull = errors.New("quarantine is full")

// MaxAside is how many locks [Quarantine.Aside] lists at most in one call.
const MaxAside = 1000

// MaxQuarantineIDs bounds how many commits one call names.
const MaxQuarantineIDs = 256

// Quarantine is what operators see of accepted commits whose effects could not be
// delivered: their exchange, queue or database was gone. They are bounded in
// number for each lock and stay until somebody delivers or drops them.
type Quarantine interface {
	// Aside lists locks that have such commits, in the order of their keys,
	// behind a key that was listed before; the empty key is the beginning.
	Aside(ctx context.Context, shard int, after string, limit int) (lockKeys []string, err error)
	// Quarantined returns the commits of a lock in the order in which they were
	// accepted: without their effects, or, when ids are given, those with them.
	// At most [MaxQuarantineIDs] may be given.
	Quarantined(ctx context.Context, lockKey string, ids ...string) ([]Entry, error)
	// Unquarantine takes commits out for good and returns how many were there.
	Unquarantine(ctx context.Context, lockKey string, ids ...string) (int, error)
	// Shards returns the number of shards.
	Shards(ctx context.Context) (int, error)
}
