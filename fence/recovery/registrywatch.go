package recovery

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Pauses between two comparisons of the lease store's reservations with the registry.
const (
	compareInterval      = time.Minute
	compareRetryInterval = 5 * time.Second // after a failure
)

// RegistryWatch has the reservations written again that the registry has lost. The lease store can only
// vouch for them until its next restart. Use [NewRegistryWatch].
type RegistryWatch struct {
	requested chan struct{}
	behind    atomic.Bool
}

// NewRegistryWatch returns a watch that has found nothing yet.
func NewRegistryWatch() *RegistryWatch { return &RegistryWatch{requested: make(chan struct{}, 1)} }

// CompareSoon asks for a comparison at once. It does not block.
func (w *RegistryWatch) CompareSoon() {
	select {
	case w.requested <- struct{}{}:
	default:
	}
}

// Err returns [leaseclient.ErrRegistryBehind] while lost reservations cannot be written again.
func (w *RegistryWatch) Err() error {
	if w.behind.Load() {
		return leaseclient.ErrRegistryBehind
	}
	return nil
}

// Run calls restore at once and then regularly, until ctx ends. failed is told when the registry stays behind. Other
// errors are left to the readiness checks of both servers.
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
