package job

import (
	"context"
	"log/slog"
	"sync"
)

// kind says whether a lease has come with a message.
type kind int

const (
	delivered kind = iota
	own
)

// run is work under a lease. A run without a lease is never lost.
type run struct {
	lease  string
	kind   kind
	cancel context.CancelCauseFunc
	// told is closed when the run has its token, or is lost.
	told    chan struct{}
	setTold func()
	calling sync.WaitGroup
	// released is set if the lease was released during the run, and so cannot expire. The listener's mutex guards it.
	released bool

	mu    sync.Mutex
	token uint64
	// reason is empty until the run is lost.
	reason    string
	ended     bool
	callbacks map[*func()]bool
}

type runKey struct{}

// newRun returns a run and its context. A run without a lease is stored too, so that a job never inherits the lease of another one.
func newRun(parent context.Context, lease string, k kind) (context.Context, *run) {
	r := &run{lease: lease, kind: k, told: make(chan struct{}), callbacks: map[*func()]bool{}}
	r.setTold = sync.OnceFunc(func() { close(r.told) })
	ctx, cancel := context.WithCancelCause(context.WithValue(parent, runKey{}, r))
	r.cancel = cancel
	return ctx, r
}

// runOf returns the run of a context. Outside a job, that is a run which has ended without a lease.
func runOf(ctx context.Context) *run {
	if r, ok := ctx.Value(runKey{}).(*run); ok {
		return r
	}
	return &run{ended: true}
}

func (r *run) setToken(token uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.token = token
	r.setTold()
}

func (r *run) whyLost() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reason
}

// lose cancels the run. Only the first reason applies.
func (r *run) lose(reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reason != "" {
		return
	}
	r.reason = reason
	r.cancel(ErrLeaseLost)
	r.setTold()
	for f := range r.callbacks {
		r.call(*f)
	}
	clear(r.callbacks)
}

// call starts a callback, for which end waits. r.mu must be held.
func (r *run) call(f func()) {
	r.calling.Go(func() {
		defer func() {
			if failure := recover(); failure != nil {
				slog.Error("the callback of a lost job has panicked", "lease_id", r.lease, "panic", failure)
			}
		}()
		f()
	})
}

// end waits for the callbacks that have started, and starts no others, so that none can hit the worker's next job.
func (r *run) end() {
	r.mu.Lock()
	r.ended = true
	clear(r.callbacks)
	r.mu.Unlock()
	r.cancel(nil)
	r.calling.Wait()
}
