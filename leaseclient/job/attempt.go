package job

import (
	"context"
	"log/slog"
	"sync"
)

// leaseKind distinguishes a lease that arrived with a delivered message (deliveryLease) from a
// lease that the worker holds independently of any message (workerLease).
type leaseKind int

const (
	deliveryLease leaseKind = iota
	workerLease
)

// attempt is one execution of a job. It becomes stale, and its context is cancelled, if its lease
// is lost. An attempt that has no lease never becomes stale.
type attempt struct {
	lease  string
	kind   leaseKind
	cancel context.CancelCauseFunc
	// tokenReady is closed when the fencing token becomes known or the lease is lost.
	tokenReady       chan struct{}
	setTokenReady    func()
	runningCallbacks sync.WaitGroup
	// released is true if the lease was released while the attempt was running, which means that
	// the lease can no longer expire. It is guarded by the listener's mutex.
	released bool
	// started is true if the lease wasn't already lost when the attempt began. It is guarded by the
	// listener's mutex.
	started bool

	mu    sync.Mutex
	token uint64
	// reason is why the lease was lost, or empty if it hasn't been lost.
	reason    string
	ended     bool
	callbacks map[*func()]bool
}

type attemptKey struct{}

// newAttempt returns a new attempt and a context that carries it. The attempt is stored in the
// context even if lease is empty, so that a job never inherits another job's lease from the parent
// context.
func newAttempt(parent context.Context, lease string, k leaseKind) (context.Context, *attempt) {
	a := &attempt{lease: lease, kind: k, tokenReady: make(chan struct{}), callbacks: map[*func()]bool{}}
	a.setTokenReady = sync.OnceFunc(func() { close(a.tokenReady) })
	ctx, cancel := context.WithCancelCause(context.WithValue(parent, attemptKey{}, a))
	a.cancel = cancel
	return ctx, a
}

// attemptOf returns the attempt that ctx carries. If ctx doesn't belong to a job, it returns a
// placeholder attempt that has no lease and has already finished.
func attemptOf(ctx context.Context) *attempt {
	if a, ok := ctx.Value(attemptKey{}).(*attempt); ok {
		return a
	}
	return &attempt{ended: true}
}

func (a *attempt) setToken(token uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.token = token
	a.setTokenReady()
}

func (a *attempt) lossReason() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.reason
}

// markStale records that the attempt has lost its lease, cancels its context and starts its
// [OnLost] callbacks. Only the first call has any effect.
func (a *attempt) markStale(reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.reason != "" {
		return
	}
	a.reason = reason
	a.cancel(ErrLeaseLost)
	a.setTokenReady()
	for f := range a.callbacks {
		a.startCallback(*f)
	}
	clear(a.callbacks)
}

// startCallback runs f in a new goroutine, which a.end waits for. a.mu must be held.
func (a *attempt) startCallback(f func()) {
	a.runningCallbacks.Go(func() {
		defer func() {
			if failure := recover(); failure != nil {
				slog.Error("a job.OnLost callback panicked", "lease_id", a.lease, "panic", failure)
			}
		}()
		f()
	})
}

// end marks the attempt as finished. It discards the [OnLost] callbacks that haven't started and
// waits for those that have, so that no callback can interfere with the worker's next job.
func (a *attempt) end() {
	a.mu.Lock()
	a.ended = true
	clear(a.callbacks)
	a.mu.Unlock()
	a.cancel(nil)
	a.runningCallbacks.Wait()
}
