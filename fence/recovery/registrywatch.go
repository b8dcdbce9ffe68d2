package recovery

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Intervals at which the lease store's token reservations are compared with the registry.
const (
	compareInterval      = time.Minute
	compareRetryInterval = 5 * time.Second // Used after a comparison has failed.
)

// RegistryWatch periodically restores token reservations (upper bounds on the granted fencing
// tokens) that the registry has lost. It copies them from the lease store. That must happen before
// the lease store next restarts, because the store's copy can't be trusted afterward. Create a
// RegistryWatch with [NewRegistryWatch].
type RegistryWatch struct {
	requested chan struct{}
	behind    atomic.Bool
}

// NewRegistryWatch returns a RegistryWatch. Call [RegistryWatch.Run] to start it.
func NewRegistryWatch() *RegistryWatch { return &RegistryWatch{requested: make(chan struct{}, 1)} }

// CompareSoon requests an immediate comparison of the lease store's reservations with the registry.
// It doesn't block.
func (w *RegistryWatch) CompareSoon() {
	select {
	case w.requested <- struct{}{}:
	default:
	}
}

// Err returns [leaseclient.ErrRegistryBehind] if the registry has lost reservations and they
// couldn't be restored yet. Otherwise it returns nil.
func (w *RegistryWatch) Err() error {
	if w.behind.Load() {
		return leaseclient.ErrRegistryBehind
	}
	return nil
}

// Run calls restore immediately and then periodically, until ctx is done. It calls failed when
// restore starts returning [leaseclient.ErrRegistryBehind]. Other errors aren't reported here,
// because the readiness checks of Valkey and CouchDB cover them.
func (w *RegistryWatch) Run(ctx context.Context, restore func(context.Context) error, failed func(error)) {
	for {
		err, pause := restore(ctx), compareRetryInterval
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			w.behind.Store(false)
			pause = compareInterval
		case errors.Is(err, leaseclient.ErrRegistryBehind) && !w.behind.Swap(true):
			failed(err)
		}
		select {
		case <-time.After(pause):
		case <-w.requested:
		case <-ctx.Done():
			return
		}
	}
}
