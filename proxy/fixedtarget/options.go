// Package fixedtarget keeps the lease that the configuration names. When that lease is lost, the next one is for a new worker, unless
// the configuration says otherwise. That holds across restarts of the sidecar: the state file and the lease's metadata record where a
// worker may still run.
//
// # Consumers after a loss
//
//   - If the policy fences acknowledgements, FENCERIDER_LEASE_ON_LOSS_CONSUMERS=stop closes only the channels with messages of
//     the lost target.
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

// ErrNotAcquired says that the configured lease could not be acquired in time.
var ErrNotAcquired = errors.New("the configured lease could not be acquired")

// ErrLost is the error of a sidecar that exits because the configured lease was lost.
var ErrLost = errors.New("the configured lease was lost")

// ErrReleased says that the worker has released the configured lease.
var ErrReleased = errors.New("the worker has released the configured lease")

// OnLoss is the sidecar's reaction to the loss of the configured lease.
type OnLoss string

// The closed set.
const (
	// OnLossStay: the lease is not acquired again until there is a new worker. A worker that
	// has not noticed the loss would otherwise write its stale data under the new lease.
	OnLossStay OnLoss = "stay"
	// OnLossExit: the sidecar ends, with [ErrLost] unless the worker has released it.
	OnLossExit OnLoss = "exit"
	// OnLossReacquire: the lease is acquired again, with a new token.
	OnLossReacquire OnLoss = "reacquire"
)

// Lease is the lease that the configuration names.
type Lease struct {
	Request leaseclient.AcquireRequest
	// OnLoss is the reaction to a loss. Empty means [OnLossStay].
	OnLoss OnLoss
	// AcquireTimeout bounds how long the first acquisition is tried; zero: for ever. FailOnConflict ends
	// it when somebody else holds the lease.
	AcquireTimeout time.Duration
	FailOnConflict bool
	// ReacquireDelay is how long the lease is not acquired again after an operator has taken it away.
	ReacquireDelay time.Duration
	// Heartbeat is how long the worker may be silent before the lease is released. Zero
	// means no limit.
	Heartbeat time.Duration
	// WorkerExitsWithSidecar means that the worker never outlives the sidecar's process, so a starting
	// sidecar always has a new worker.
	WorkerExitsWithSidecar bool
}

// Options configure a [Key].
type Options struct {
	Lease    Lease
	Leases   *leases.Manager
	Store    leases.Store
	Handover *handover.Handover
	// State is the state file, or nil.
	State *state.File
	// Observe says that every write passes, so that nothing needs the lease.
	Observe bool
	// Passive reports whether no new lease may be acquired.
	Passive func() bool
	// OnRestart is called when the worker must be restarted.
	OnRestart func()
	// Deadline bounds an operation of the store.
	Deadline time.Duration
	Logger   *zap.Logger
}
