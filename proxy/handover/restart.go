package handover

import (
	"sync"
	"time"
)

const (
	// arrivalPrecision is the margin of error in the arrival time that the kernel reports for a
	// probe request.
	arrivalPrecision = 20 * time.Millisecond
	// probeTTL is how long after its last liveness probe the kubelet is assumed to still be
	// monitoring the worker.
	probeTTL = 2 * time.Minute
	// disconnectTimeout is the timeout for closing an old worker's connections.
	disconnectTimeout = 30 * time.Second
)

// signal is a one-shot event. The first call to fire closes its channel, and later calls do
// nothing.
type signal struct {
	once *sync.Once
	c    chan struct{}
}

func newSignal() signal { return signal{new(sync.Once), make(chan struct{})} }

func (o signal) fire() { o.once.Do(func() { close(o.c) }) }

// restartState tracks whether the worker must be restarted before its writes are accepted again,
// and whether that restart has happened. A worker that lost its lease may have read data that
// others have since changed, so it must not be given the next lease.
//
// The sidecar detects a new worker in one of two ways:
//
//   - A supervisor announces it, and then starts the worker once the lease is held. This is how
//     `fencerider follow`, `fencerider begin` and workers that read the event socket work.
//   - The kubelet restarts the container. The kubelet doesn't wait for the lease, so the sidecar
//     fails the liveness probe only once the lease is held. The next startup probe must then be for
//     a container that started after the lease was acquired.
type restartState struct {
	mu     sync.Mutex
	needed bool
	// workerHasLease is true while a worker holds the lease. During that time, Begin ignores
	// announcements of a new worker.
	workerHasLease bool
	// begun fires when a supervisor announces a new worker. It is replaced with a fresh signal when
	// that worker is given a lease.
	begun signal
	// probed fires at the first liveness probe after a restart became necessary. The probe shows
	// that the kubelet is able to restart the worker.
	probed signal
	// lastProbe is the time of the kubelet's most recent liveness probe.
	lastProbe time.Time
	// heldSince is when the lease for the new worker was acquired, or zero if it isn't held yet.
	heldSince time.Time
	// failedAt is when the sidecar first failed a liveness probe on purpose, to make the kubelet
	// restart the worker. It is zero until then. failing fires at the same probe.
	failedAt time.Time
	failing  signal
	// restarted fires when a startup probe shows that a new container started after the failed
	// liveness probe.
	restarted signal
}

// newRestartState returns the initial state, in which the worker hasn't held a lease yet.
func newRestartState() *restartState { return &restartState{begun: newSignal(), probed: newSignal()} }

// RequireRestart records that the worker must be restarted, typically because it has lost its
// lease.
func (r *restartState) RequireRestart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.heldSince, r.failedAt = true, time.Time{}, time.Time{}
	r.probed = newSignal()
}

// Admitted records that a worker has been given the lease, which clears any pending restart.
func (r *restartState) Admitted() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.workerHasLease, r.begun = false, true, newSignal()
}

// Lost records that the worker has lost the lease.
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

// Begin records a supervisor's announcement that all earlier workers have exited, and that the next
// worker will start once the lease is held. It reports whether the next worker still has to wait
// for the lease.
func (r *restartState) Begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.workerHasLease {
		r.begun.fire()
	}
	return !r.workerHasLease
}

// markLeaseHeld records that the sidecar now holds the lease for the new worker. From then on,
// liveness probes fail until the worker is restarted.
func (r *restartState) markLeaseHeld() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heldSince, r.failedAt = time.Now(), time.Time{}
	r.failing, r.restarted = newSignal(), newSignal()
}

// HandleLivenessProbe reports whether a liveness probe should succeed. sent is when the kubelet
// sent the probe. If the worker must be restarted, probes start to fail once the sidecar holds the
// lease for the new worker. The failure makes the kubelet restart the worker.
func (r *restartState) HandleLivenessProbe(sent time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastProbe = time.Now()
	if !r.needed {
		return true
	}
	r.probed.fire()
	// Don't fail a probe that was sent before the lease was held. It may be for a container that
	// has since exited, and the replacement container may already have read data without the lease.
	if r.heldSince.IsZero() || !sent.After(r.heldSince.Add(arrivalPrecision)) || hasFired(r.restarted) {
		return true
	}
	if r.failedAt.IsZero() {
		r.failedAt = sent
		r.failing.fire()
	}
	return false
}

// HandleStartupProbe records a startup probe that the kubelet sent at the given time. The kubelet
// sends startup probes only before a container's first liveness probe, so a startup probe after a
// failed liveness probe indicates a new container.
func (r *restartState) HandleStartupProbe(sent time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.needed && !r.failedAt.IsZero() && sent.After(r.failedAt.Add(arrivalPrecision)) {
		r.restarted.fire()
	}
}

// isProbed reports whether the kubelet has sent a liveness probe recently, which means that it can
// restart the worker.
func (r *restartState) isProbed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.lastProbe) < probeTTL
}

// hasBegun reports whether a supervisor has announced a new worker.
func (r *restartState) hasBegun() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return hasFired(r.begun)
}

// reset clears the pending restart. It is used for queue workers, which start without holding a
// lease.
func (r *restartState) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.begun = false, newSignal()
}

// hasFired reports whether the signal has fired, without blocking.
func hasFired(o signal) bool {
	select {
	case <-o.c:
		return true
	default:
		return false
	}
}

// signals returns the current channels of the four signals that mark the progress of a restart.
func (r *restartState) signals() (begun, probed, failing, restarted <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.begun.c, r.probed.c, r.failing.c, r.restarted.c
}
