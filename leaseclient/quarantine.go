package leaseclient

import (
	"context"
	"errors"
)

// DefaultMaxQuarantined is the default limit on the number of quarantined commits per lock.
const DefaultMaxQuarantined = 1000

// ErrQuarantineFull is wrapped in the error that [CommitLog.Begin] returns while the lock has the
// maximum number of quarantined commits.
var ErrQuarantineFull = errors.New("this lock has too many quarantined commits")

// MaxAside is the maximum number of locks that one call to [Quarantine.Aside] returns.
const MaxAside = 1000

// MaxQuarantineIDs is the maximum number of commit IDs in one call to a [Quarantine] method.
const MaxQuarantineIDs = 256

// Quarantine gives operators access to commits that were accepted but couldn't be delivered,
// because their exchange, queue or database no longer existed. The lease store retains a limited
// number of these commits per lock until an operator delivers or drops them.
type Quarantine interface {
	// Aside lists the lock keys that have quarantined commits, in sorted order, starting after the
	// given lock key. Pass an empty string to start at the beginning.
	Aside(ctx context.Context, shard int, after string, limit int) (lockKeys []string, err error)
	// Quarantined returns a lock's quarantined commits in the order in which they were accepted. If
	// ids is empty, it returns all of the commits without their payloads. Otherwise it returns the
	// listed commits, at most [MaxQuarantineIDs], with their payloads.
	Quarantined(ctx context.Context, lockKey string, ids ...string) ([]Entry, error)
	// Unquarantine deletes the given commits from quarantine, and returns how many of them existed.
	Unquarantine(ctx context.Context, lockKey string, ids ...string) (int, error)
	// Shards returns the number of shards.
	Shards(ctx context.Context) (int, error)
}
