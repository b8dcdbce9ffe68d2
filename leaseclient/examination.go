package leaseclient

import (
	"errors"
	"time"
)

// Errors of a misconfigured store. An error with [CodeUnavailable] wraps them.
var (
	// ErrNotMade means that the namespace was never created, or that the server has lost it.
	ErrNotMade = errors.New("the namespace is not made")
	// ErrUser means that the server refuses the user or its password, or that the user lacks a
	// permission.
	ErrUser = errors.New("the lease store refuses the user, its password, or one of its commands")
	// ErrVolatile means that the server may lose writes that it has acknowledged.
	ErrVolatile = errors.New("lease store may lose what it acknowledged")
	// ErrNoWaitAOF says that the server cannot confirm that a lease is on its disk.
	ErrNoWaitAOF = errors.New("the lease store has no command WAITAOF, or its user may not run it; Valkey 8.0 and later have it")
	// ErrNoWait means that a server without an append-only file cannot confirm that its replicas have a lease, or hides its failovers.
	ErrNoWait = errors.New("the lease store does not allow WAIT, or its INFO lacks run_id, master_replid or master_replid2")
	// ErrNeedsUpgrade means that the namespace has a format that is not safe on a server without an append-only file.
	ErrNeedsUpgrade = errors.New("FENCERIDER_VALKEY_DURABILITY=replicas needs a namespace of the latest format")
	// ErrUnproved means that the server may have lost data, and the store has no registry to check that. Nothing is
	// granted or accepted until a recovery.
	ErrUnproved = errors.New("the lease store has restarted or failed over, and the registry is off: " +
		"no job starts and no write is accepted until you run `fencerider recover --reason restart`")
	// ErrReplicas says that a primary has fewer replicas than acquisitions and writes need.
	ErrReplicas = errors.New("too few replicas are in sync with the primary")
	// ErrNoRoom says that the server refuses writes since its memory is full or its disk fails.
	ErrNoRoom = errors.New("the lease store refuses writes: its memory is full, or its disk fails")
	// ErrStarIntelCluster says that locks are to be shared with StarIntel on a Valkey Cluster.
	ErrStarIntelCluster = errors.New("locks cannot be shared with StarIntel on a Valkey Cluster: " +
		"its keys and those of this store lie in different slots, and no script reaches both")
	// ErrStarIntelRights says that the store's user may not use StarIntel's keys.
	ErrStarIntelRights = errors.New("locks cannot be shared with StarIntel: the lease store's user " +
		"may not read and write StarIntel's keys; deploy/valkey/users-starintel.acl has one that may")
)

// Rights says whether the store's user has more permissions than it needs.
type Rights string

// The values of [Rights].
const (
	// RightsUnknown: the server did not say, or the user is barred from some commands and may still be able to empty the store.
	RightsUnknown Rights = ""
	// RightsFew: the user may not empty the store, or has only listed commands. This is recommended.
	RightsFew Rights = "few"
	// RightsAll: the user may run every command.
	RightsAll Rights = "all"
)

// Replay says how much of its append-only file the server will load at its next start.
type Replay string

// The values of [Replay].
const (
	// ReplayUnknown: the server did not say.
	ReplayUnknown Replay = ""
	// ReplayWhole: the server will load everything.
	ReplayWhole Replay = "whole"
	// ReplayPartial: the server will drop the writes of scripts, because its user "default" has
	// too few permissions. Leases, counters and accepted writes are lost then.
	ReplayPartial Replay = "partial"
	// ReplayHidden: the store's user may not ask. The ACL file of the first release forbids the
	// question, and also loses the writes of scripts.
	ReplayHidden Replay = "hidden"
	// ReplayNone: the server has no append-only file by the operator's choice, and relies on its replicas.
	ReplayNone Replay = "none"
)

// ReplayRemedy is the advice for [ReplayPartial] and [ReplayHidden]. It follows the words
// "before the server starts the next time".
const ReplayRemedy = "give the server the user list of deploy/valkey/users.acl, or run ACL SETUSER default off ~* &* +@all, " +
	"ACL SETUSER <the sidecars' user> +acl|dryrun +bgrewriteaof and ACL SAVE on each server"

// StarIntelReplayRemedy is [ReplayRemedy] for a server on which StarIntel logs in as the user "default".
const StarIntelReplayRemedy = "give the server the user list of deploy/valkey/users-starintel.acl, or run ACL SETUSER default ~* &* +@all, " +
	"ACL SETUSER <the sidecars' user> +acl|dryrun +acl|getuser +bgrewriteaof and ACL SAVE on each server; " +
	"where a container writes the list at its start, change it there"

// Login says who can log in as the server's user "default", the only user that StarIntel can be.
type Login string

// The closed set of logins.
const (
	// LoginUnknown: the server did not say, or the store shares no locks with StarIntel.
	LoginUnknown Login = ""
	// LoginOff: nobody can log in.
	LoginOff Login = "off"
	// LoginPassword: the login needs a password.
	LoginPassword Login = "password"
	// LoginOpen: everybody can log in.
	LoginOpen Login = "open"
)

// Examination describes the setup of a lease store, for an administrator.
type Examination struct {
	// Server is the server's product name and version.
	Server string
	// Offset is how far the server's clock is ahead of this machine's. It is exact to half the
	// round trip.
	Offset       time.Duration
	Rights       Rights
	Replay       Replay
	DefaultLogin Login
	ConfigFile   ConfigFile
	Replicas     Replicas
}

// Replicas counts the replicas of a primary. In a cluster it describes the primary with the fewest to spare.
type Replicas struct {
	// Needed is how many replicas must be in sync for a lease or a write. It is zero if the server does not say.
	InSync, Needed int
	// MayNeedMore is set if a primary demands replicas by its min-replicas-to-write, and does not say how many.
	MayNeedMore bool
	// Partial is set if a node of a cluster has not answered.
	Partial bool
}

// ConfigFile says whether the settings and users of a server outlive its restart.
type ConfigFile struct {
	// Missing is set if the server was started without a configuration file.
	Missing bool
	// RewriteFailed is set if CONFIG REWRITE was run since the start, and has never succeeded.
	RewriteFailed bool
	// Unsaved is set if settings or users were changed since the start, and cannot have been saved.
	Unsaved bool
	// Unverified is set if the file may lack settings: CONFIG SET has run since the start and CONFIG REWRITE has not, or a
	// server does not say.
	Unverified bool
	// NewUsers is set if ACL SETUSER has run since the start, and nobody has tried to save the users.
	NewUsers bool
}

// Memory says how full a server of the lease store is, in bytes.
type Memory struct {
	// Limit is the server's maxmemory or, if Unbounded is set, the memory of its machine. It is
	// zero if the server reports neither.
	Used, Limit int64
	Unbounded   bool
}

// Share returns the used fraction of the limit, or zero if the limit is unknown.
func (m Memory) Share() float64 {
	if m.Limit <= 0 {
		return 0
	}
	return float64(m.Used) / float64(m.Limit)
}
