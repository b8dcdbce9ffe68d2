// Package fixedtarget holds the lease of a fixed key: a single key, named in the configuration,
// that the sidecar holds for as long as its worker runs, as in leader election.
//
// By default, once the lease is lost, only a restarted worker can use the next lease. This rule
// also holds across sidecar restarts, because the state file and the lease's metadata record the
// listeners through which an old worker could still connect.
//
// # Consumers after a lost lease
//
//   - If the policy fences acknowledgements, FENCERIDER_LEASE_ON_LOSS_CONSUMERS=stop closes only
//     the channels that have messages for the key whose lease was lost.
package fixedtarget

import (
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/handover"
)

// ErrNotAcquired is returned when the fixed key's lease could not be acquired in time.
var ErrNotAcquired = errors.New("could not acquire the fixed key's lease")

// ErrLost is returned when the sidecar must exit because it lost the fixed key's lease.
var ErrLost = errors.New("the fixed key's lease was lost")

// ErrReleased is returned when the sidecar must exit because the worker released the fixed key's
// lease.
var ErrReleased = errors.New("the worker released the fixed key's lease")

// OnLoss specifies what the sidecar does when it loses the fixed key's lease.
type OnLoss string

// The valid values of [OnLoss].
const (
	// OnLossStay keeps the sidecar running, but doesn't reacquire the lease until the worker is
	// restarted. Otherwise a worker that hadn't noticed the loss could write stale data under the
	// new lease.
	OnLossStay OnLoss = "stay"
	// OnLossExit makes the sidecar exit with [ErrLost], or with [ErrReleased] if the worker
	// released the lease itself.
	OnLossExit OnLoss = "exit"
	// OnLossReacquire reacquires the lease, with a new fencing token, without restarting the
	// worker.
	OnLossReacquire OnLoss = "reacquire"
)

// Lease configures the lease of the fixed key.
type Lease struct {
	Request leaseclient.AcquireRequest
	// OnLoss specifies what to do when the lease is lost. The default is [OnLossStay].
	OnLoss OnLoss
	// AcquireTimeout limits how long the sidecar tries to acquire its first lease. Zero means no
	// limit. If FailOnConflict is set, the sidecar gives up as soon as it finds the lease held by
	// someone else.
	AcquireTimeout time.Duration
	FailOnConflict bool
	// ReacquireDelay is how long the sidecar waits before reacquiring the lease after an operator
	// has revoked or force-released it.
	ReacquireDelay time.Duration
	// Heartbeat is how long the worker can be inactive before the sidecar releases the lease. Zero
	// means no limit.
	Heartbeat time.Duration
	// WorkerExitsWithSidecar declares that the worker never outlives the sidecar process. A sidecar
	// that starts up can then assume that its worker is new too.
	WorkerExitsWithSidecar bool
}

// Options configure a [Key].
type Options struct {
	Lease    Lease
	Leases   *leases.Manager
	Store    leases.Store
	Handover *handover.Handover
	// State is the sidecar's state file, or nil if it has none.
	State *state.File
	// Observe is set in observe mode, in which all writes are allowed and none depends on the
	// lease.
	Observe bool
	// Passive reports whether the sidecar is passive, in which case it must not acquire new leases.
	Passive func() bool
	// OnRestart is called when the worker must be restarted.
	OnRestart func()
	// Deadline is the timeout for each call to the lease store.
	Deadline time.Duration
	Logger   *zap.Logger
}
