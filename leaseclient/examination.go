package leaseclient

import (
	"errors"
	"time"
)

// These errors indicate that the lease store is misconfigured or unhealthy. They are returned
// wrapped in an [*Error] with the code [CodeUnavailable].
var (
	// ErrNotMade means that the namespace was never initialized, or that the server has lost its
	// data.
	ErrNotMade = errors.New("the namespace does not exist in the lease store")
	// ErrUser means that the server rejected the user name or password, or that the user lacks a
	// required permission. Don't change the text: `fencerider doctor` looks for it in the status of
	// running sidecars, which may be of another version.
	ErrUser = errors.New("the lease store refuses the user, its password, or one of its commands")
	// ErrVolatile means that the server is configured in a way that can lose acknowledged writes.
	ErrVolatile = errors.New("the lease store is not durable and may lose acknowledged writes")
	// ErrNoWaitAOF means that the WAITAOF command is unavailable, so the server can't confirm that
	// a lease has been written to disk.
	ErrNoWaitAOF = errors.New("the lease store does not support WAITAOF or does not allow this user to run it; use Valkey 8.0 or later")
	// ErrNoWait means that a server without an append-only file can't be used safely. Either the
	// server can't confirm that a lease has reached its replicas, or its INFO output doesn't reveal
	// failovers.
	ErrNoWait = errors.New("the lease store does not allow the WAIT command, " +
		"or its INFO output lacks run_id, master_replid or master_replid2")
	// ErrNeedsUpgrade means that the namespace uses an older storage format, which isn't safe on a
	// server without an append-only file.
	ErrNeedsUpgrade = errors.New("FENCERIDER_VALKEY_DURABILITY=replicas requires the namespace to be upgraded to the latest storage format")
	// ErrUnproved means that the server may have lost data in a restart or failover, and that its
	// fencing tokens can't be verified. Verification needs a [Registry] (a second record of the
	// tokens), and there is none. No lease is granted and no write is accepted until an operator
	// runs a recovery.
	ErrUnproved = errors.New("the lease store restarted or failed over and may have lost data, and FENCERIDER_REGISTRY is off: " +
		"jobs and writes are blocked until you run `fencerider recover --reason restart`")
	// ErrReplicas means that a primary has too few in-sync replicas to grant leases and accept
	// writes.
	ErrReplicas = errors.New("too few replicas are in sync with the primary")
	// ErrNoRoom means that the server refuses writes because it is out of memory or can't write to
	// disk.
	ErrNoRoom = errors.New("the lease store is refusing writes because it is out of memory or cannot write to disk")
	// ErrStarIntelCluster means that lock sharing with StarIntel is enabled on a Valkey Cluster,
	// where it isn't supported.
	ErrStarIntelCluster = errors.New("locks cannot be shared with StarIntel on a Valkey Cluster: " +
		"StarIntel's keys and Fencerider's keys are in different hash slots, so one script cannot access both")
	// ErrStarIntelRights means that the lease store's user lacks permission to access StarIntel's
	// Valkey keys.
	ErrStarIntelRights = errors.New("locks cannot be shared with StarIntel: the lease store's user " +
		"lacks permission to read and write StarIntel's keys; use the user defined in deploy/valkey/users-starintel.acl")
)

// Rights indicates whether the lease store's user has more permissions than it needs.
type Rights string

// These are the possible values of [Rights].
const (
	// RightsUnknown means that the permissions couldn't be determined. Either the server didn't
	// report them, or the user is denied some commands but may still be able to delete all data.
	RightsUnknown Rights = ""
	// RightsFew means that the user can't delete all data, or is limited to an explicit list of
	// commands. This is the recommended setup.
	RightsFew Rights = "few"
	// RightsAll means that the user may run every command.
	RightsAll Rights = "all"
)

// Replay indicates how much of its append-only file the server will load the next time it starts.
type Replay string

// These are the possible values of [Replay].
const (
	// ReplayUnknown means that the server didn't report enough to tell whether it will load its
	// whole append-only file.
	ReplayUnknown Replay = ""
	// ReplayWhole means that the server will load its whole append-only file.
	ReplayWhole Replay = "whole"
	// ReplayPartial means that the server will skip writes made by scripts when it loads its
	// append-only file, because its "default" user lacks permissions. A restart would lose leases,
	// fencing token counters and accepted writes.
	ReplayPartial Replay = "partial"
	// ReplayHidden means that the lease store's user isn't allowed to check the permissions of the
	// "default" user. The server probably uses the ACL file from Fencerider's first release, which
	// forbids that check. With that file, a restart loses all writes made by scripts.
	ReplayHidden Replay = "hidden"
	// ReplayNone means that the operator chose to run the server without an append-only file,
	// relying on replicas for durability.
	ReplayNone Replay = "none"
)

// ReplayRemedy tells an operator how to fix [ReplayPartial] and [ReplayHidden]. It is worded to
// follow a phrase such as "before the server restarts,".
const ReplayRemedy = "give the server the user list of deploy/valkey/users.acl, or run ACL SETUSER default off ~* &* +@all, " +
	"ACL SETUSER <the sidecars' user> +acl|dryrun +bgrewriteaof and ACL SAVE on each server"

// StarIntelReplayRemedy replaces [ReplayRemedy] on a server where StarIntel logs in as the
// "default" user.
const StarIntelReplayRemedy = "give the server the user list of deploy/valkey/users-starintel.acl, or run ACL SETUSER default ~* &* +@all, " +
	"ACL SETUSER <the sidecars' user> +acl|dryrun +acl|getuser +bgrewriteaof and ACL SAVE on each server; " +
	"where a container writes the list at its start, change it there"

// Login indicates who can log in as the server's "default" user. It matters because StarIntel can't
// log in as any other user.
type Login string

// These are the possible values of [Login].
const (
	// LoginUnknown means that the server didn't report how its "default" user is configured, or
	// that lock sharing with StarIntel is off.
	LoginUnknown Login = ""
	// LoginOff means that the "default" user is disabled.
	LoginOff Login = "off"
	// LoginPassword means that the "default" user requires a password.
	LoginPassword Login = "password"
	// LoginOpen means that anyone can log in as the "default" user without a password.
	LoginOpen Login = "open"
)

// Examination describes how a lease store server is configured, so that an administrator can check
// the setup.
type Examination struct {
	// Server is the server's product name and version.
	Server string
	// Offset is how far the server's clock is ahead of this machine's clock. It is accurate to
	// within half the round-trip time.
	Offset       time.Duration
	Rights       Rights
	Replay       Replay
	DefaultLogin Login
	ConfigFile   ConfigFile
	Replicas     Replicas
}

// Replicas gives the replica counts of a Valkey primary. In a cluster, it describes the primary
// that can least afford to lose a replica.
type Replicas struct {
	// InSync is the number of replicas that are in sync. Needed is the number that must be in sync
	// to grant a lease or accept a write, or zero if the server doesn't report it.
	InSync, Needed int
	// Majority is zero unless a primary with several replicas requires too few of them to form a
	// majority of its nodes. It is then the number of replicas that the primary should require.
	Majority int
	// MayNeedMore is true if a primary enforces min-replicas-to-write but doesn't report its value,
	// so Needed may be too low.
	MayNeedMore bool
	// Partial is true if a cluster node didn't respond, so the counts may be incomplete.
	Partial bool
}

// ConfigFile indicates whether a server's settings and ACL users will survive a restart.
type ConfigFile struct {
	// Missing is true if the server was started without a configuration file.
	Missing bool
	// RewriteFailed is true if CONFIG REWRITE has been run since the server started, but has never
	// succeeded.
	RewriteFailed bool
	// Unsaved is true if settings or users were changed after the server started, and the changes
	// can't have been saved to disk.
	Unsaved bool
	// Unverified is true if the configuration file may be missing settings. Either CONFIG SET has
	// been run since the server started but CONFIG REWRITE hasn't, or a server doesn't report which
	// commands were run.
	Unverified bool
	// NewUsers is true if ACL SETUSER has been run since the server started, and no attempt has
	// been made to save the users.
	NewUsers bool
}

// Memory describes the memory usage of a lease store server, in bytes.
type Memory struct {
	// Used is the memory in use. Limit is the server's maxmemory setting or, if Unbounded is true,
	// the total memory of its machine. Limit is zero if the server reports neither.
	Used, Limit int64
	Unbounded   bool
}

// Share returns the fraction of the memory limit that is in use, or zero if the limit is unknown.
func (m Memory) Share() float64 {
	if m.Limit <= 0 {
		return 0
	}
	return float64(m.Used) / float64(m.Limit)
}
