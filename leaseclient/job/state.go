package job

import (
	"context"
	"time"
)

// Reasons that the library finds by itself. All others come from the sidecar.
const (
	reasonReleased = "released"
	reasonGone     = "sidecar_gone"
	reasonSilent   = "sidecar_silent"
	reasonUnknown  = "unknown"
)

// Lease returns the id of the lease of ctx, or "" if it has none.
func Lease(ctx context.Context) string { return attemptOf(ctx).lease }

// Token returns the fencing token of the lease of ctx. A [LeaseContext] gets its token from the sidecar's event, for which
// Token waits up to a second.
func Token(ctx context.Context) (token uint64, ok bool) {
	a := attemptOf(ctx)
	if a.kind == workerLease && a.lease != "" && !listenerOf(a.lease).warned.Load() {
		select {
		case <-a.tokenReady:
		case <-time.After(snapshotWait):
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.token, a.token != 0
}

// Lost reports whether the job of ctx has lost its lease, even if ctx has ended for another cause, or cannot end.
func Lost(ctx context.Context) bool { return Reason(ctx) != "" }

// Reason says why the job of ctx is lost, and is "" until then. It is the reason of the sidecar's event, such as "revoked" or
// "max_lifetime", or else "sidecar_gone", "sidecar_silent" or "unknown".
func Reason(ctx context.Context) string { return attemptOf(ctx).lossReason() }

// OnLost calls f once, in its own goroutine, when the job of ctx is lost or if it already is. A panic of f is logged.
// The job's done waits for f, so f must not call done. stop reports whether it has kept f from being called.
func OnLost(ctx context.Context, f func()) (stop func() bool) {
	a := attemptOf(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.ended:
	case a.reason != "":
		a.startCallback(f)
	default:
		a.callbacks[&f] = true
	}
	return func() bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		waiting := a.callbacks[&f]
		delete(a.callbacks, &f)
		return waiting
	}
}
