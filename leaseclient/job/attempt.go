package job

import (
	"context"
	"log/slog"
	"sync"
)

// leaseKind says whether a lease has come with a message.
type leaseKind int

const (
	deliveryLease leaseKind = iota
	workerLease
)

// attempt is work under a lease. A run without a lease is never lost.
type attempt struct {
	lease  string
	kind   leaseKind
	cancel context.CancelCauseFunc
	// tokenReady is closed when the run has its token, or is lost.
	tokenReady       chan struct{}
	setTokenReady    func()
	runningCallbacks sync.WaitGroup
	// released is set if the lease was released during the run, and so cannot expire. The listener's mutex guards it.
	released bool

	mu    sync.Mutex
	token uint64
	// reason is empty until the run is lost.
	reason    string
	ended     bool
	callbacks map[*func()]bool
}

type attemptKey struct{}

// newAttempt returns a run and its context. A run without a lease is stored too, so that a job never inherits the lease of another one.
func newAttempt(parent context.Context, lease string, k leaseKind) (context.Context, *attempt) {
	a := &attempt{lease: lease, kind: k, tokenReady: make(chan struct{}), callbacks: map[*func()]bool{}}
	a.setTokenReady = sync.OnceFunc(func() { close(a.tokenReady) })
	ctx, cancel := context.WithCancelCause(context.WithValue(parent, attemptKey{}, a))
	a.cancel = cancel
	return ctx, a
}

// attemptOf returns the run of a context. Outside a job, that is a run which has ended without a lease.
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

// markStale cancels the run. Only the first reason applies.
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

// startCallback starts a callback, for which end waits. r.mu must be held.
func (a *attempt) startCallback(f func()) {
	a.runningCallbacks.Go(func() {
		defer func() {
			if failure := recover(); failure != nil {
				slog.Error("the callback of a lost job has panicked", "lease_id", a.lease, "panic", failure)
			}
		}()
		f()
	})
}

// end waits for the callbacks that have started, and starts no others, so that none can hit the worker's next job.
func (a *attempt) end() {
	a.mu.Lock()
	a.ended = true
	clear(a.callbacks)
	a.mu.Unlock()
	a.cancel(nil)
	a.runningCallbacks.Wait()
}
