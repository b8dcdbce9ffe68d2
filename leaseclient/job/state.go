package job

import (
	"context"
	"time"
)

// These are the reasons for a lost lease that the library assigns itself. All other reasons come
// from the sidecar's events.
const (
	reasonReleased = "released"
	reasonGone     = "sidecar_gone"
	reasonSilent   = "sidecar_silent"
	reasonUnknown  = "unknown"
)

// Lease returns the lease ID of the job that ctx belongs to, or "" if there is no lease.
func Lease(ctx context.Context) string { return attemptOf(ctx).lease }

// Token returns the fencing token of the job that ctx belongs to, and reports whether the token is
// known. For a context from [LeaseContext], the token arrives in an event from the sidecar, and
// Token waits up to one second for that event.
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

// Lost reports whether the job that ctx belongs to has lost its lease. It works even if ctx was
// already cancelled for another reason, or can't be cancelled.
func Lost(ctx context.Context) bool { return Reason(ctx) != "" }

// Reason returns why the job that ctx belongs to lost its lease, or "" if the job hasn't lost its
// lease. The result is either a reason sent by the sidecar, such as "revoked" or "max_lifetime", or
// one of "sidecar_gone", "sidecar_silent" and "unknown".
func Reason(ctx context.Context) string { return attemptOf(ctx).lossReason() }

// OnLost arranges for f to be called once, in its own goroutine, when the job that ctx belongs to
// loses its lease. If the lease is already lost, f is called immediately. A panic in f is recovered
// and logged.
//
// The job's done function waits for f to return, so f must not call done. Calling stop unregisters
// f, and reports whether that prevented f from being called.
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
