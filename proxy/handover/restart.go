package handover

import (
	"sync"
	"time"
)

const (
	// arrivalPrecision is the precision of the kernel's arrival time for a request.
	arrivalPrecision = 20 * time.Millisecond
	// probeTTL is how long after a probe the kubelet is taken to watch the worker.
	probeTTL = 2 * time.Minute
	// disconnectTimeout bounds the end of the connections that an old worker had.
	disconnectTimeout = 30 * time.Second
)

// signal is a signal that fires only the first time that it is given.
type signal struct {
	once *sync.Once
	c    chan struct{}
}

func newSignal() signal { return signal{new(sync.Once), make(chan struct{})} }

func (o signal) fire() { o.once.Do(func() { close(o.c) }) }

// restartState tracks whether the worker must be restarted before its writes pass again, and whether it has been. A worker
// whose lease was lost may have read data that others have changed since, so it must not get the next lease.
//
// The sidecar learns of a new worker in one of two ways:
//
//   - A supervisor says so, and starts the next worker when the lease is held:
//     fencerider follow, fencerider begin, and workers that read the event socket.
//   - The kubelet restarts a container whenever it likes. So the sidecar fails the liveness
//     probe once the lease is held. The next startup probe then belongs to a container
//     that was started after that.
type restartState struct {
	mu     sync.Mutex
	needed bool
	// workerHasLease is set while a worker has the lease. The message that a new worker begins then changes nothing.
	workerHasLease bool
	// begun is given when somebody has said that a new worker begins. It is replaced when that worker gets a lease.
	begun signal
	// probed is given at the kubelet's first liveness probe, which shows that the kubelet can restart the worker.
	probed signal
	// lastProbe is when the kubelet has last asked.
	lastProbe time.Time
	// heldSince is the time from which the lease for the new worker is held; zero before.
	heldSince time.Time
	// failedAt is the time of the first liveness probe that was failed, or zero. failing is given at that time.
	failedAt time.Time
	failing  signal
	// restarted is given when a container has started after the failed probe.
	restarted signal
}

// newRestartState is for a worker that has had no lease.
func newRestartState() *restartState { return &restartState{begun: newSignal(), probed: newSignal()} }

// RequireRestart notes that the worker must be restarted, since it has lost its lease.
func (r *restartState) RequireRestart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.heldSince, r.failedAt = true, time.Time{}, time.Time{}
	r.probed = newSignal()
}

// Admitted notes that a worker has the lease.
func (r *restartState) Admitted() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.workerHasLease, r.begun = false, true, newSignal()
}

// Lost notes that the worker has lost the lease.
func (r *restartState) Lost() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.workerHasLease = false
}

// NeedsRestart reports whether the worker must be restarted.
func (r *restartState) NeedsRestart() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.needed
}

// Begin handles the message that nothing of earlier workers is left, and that the next worker begins when it hears that the lease is held.
// It reports whether the next worker still has to wait for the lease.
func (r *restartState) Begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.workerHasLease {
		r.begun.fire()
	}
	return !r.workerHasLease
}

// markLeaseHeld notes that the lease for the new worker is held.
func (r *restartState) markLeaseHeld() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heldSince, r.failedAt = time.Now(), time.Time{}
	r.failing, r.restarted = newSignal(), newSignal()
}

// HandleLivenessProbe decides a liveness probe of the kubelet that was sent at a time.
func (r *restartState) HandleLivenessProbe(sent time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastProbe = time.Now()
	if !r.needed {
		return true
	}
	r.probed.fire()
	// A probe that was sent before the lease was held may belong to a container that has ended since. The container after it may have
	// read something by now.
	if r.heldSince.IsZero() || !sent.After(r.heldSince.Add(arrivalPrecision)) || hasFired(r.restarted) {
		return true
	}
	if r.failedAt.IsZero() {
		r.failedAt = sent
		r.failing.fire()
	}
	return false
}

// HandleStartupProbe takes note of a startup probe of the kubelet that was sent at a time. Such probes
// come before the first liveness probe of a container and never after it.
func (r *restartState) HandleStartupProbe(sent time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.needed && !r.failedAt.IsZero() && sent.After(r.failedAt.Add(arrivalPrecision)) {
		r.restarted.fire()
	}
}

// isProbed reports whether the kubelet watches the worker.
func (r *restartState) isProbed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.lastProbe) < probeTTL
}

// hasBegun reports whether somebody has said that a new worker begins.
func (r *restartState) hasBegun() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return hasFired(r.begun)
}

// reset ends the wait for a new worker that needs no lease to begin.
func (r *restartState) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.begun = false, newSignal()
}

// hasFired reports whether a signal was given.
func hasFired(o signal) bool {
	select {
	case <-o.c:
		return true
	default:
		return false
	}
}

// signals returns the channels of the present wait.
func (r *restartState) signals() (begun, probed, failing, restarted <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.begun.c, r.probed.c, r.failing.c, r.restarted.c
}
