package handover

import (
	"sync"
	"time"
)

const (
	// requestTick is the precision of the kernel's arrival time for a request.
	requestTick = 20 * time.Millisecond
	// probeMemory is how long after a probe the kubelet is taken to watch the worker.
	probeMemory = 2 * time.Minute
	// handOverTime bounds the end of the connections that an old worker had.
	handOverTime = 30 * time.Second
)

// once is a signal that fires only the first time that it is given.
type once struct {
	given *sync.Once
	c     chan struct{}
}

func newOnce() once { return once{new(sync.Once), make(chan struct{})} }

func (o once) give() { o.given.Do(func() { close(o.c) }) }

// restart tracks whether the worker must be restarted before its writes pass again, and whether it has been. A worker
// whose lease was lost may have read data that others have changed since, so it must not get the next lease.
//
// The sidecar learns of a new worker in one of two ways:
//
//   - A supervisor says so, and starts the next worker when the lease is held:
//     fencerider follow, fencerider begin, and workers that read the event socket.
//   - The kubelet restarts a container whenever it likes. So the sidecar fails the liveness
//     probe once the lease is held. The next startup probe then belongs to a container
//     that was started after that.
type restart struct {
	mu     sync.Mutex
	needed bool
	// open is set while a worker has the lease. The message that a new worker begins then changes nothing.
	open bool
	// begun is given when somebody has said that a new worker begins. It is replaced when that worker gets a lease.
	begun once
	// probed is given at the kubelet's first liveness probe, which shows that the kubelet can restart the worker.
	probed once
	// lastProbe is when the kubelet has last asked.
	lastProbe time.Time
	// held is the time from which the lease for the new worker is held; zero before.
	held time.Time
	// failed is the time of the first liveness probe that was failed, or zero. failing is given at that time.
	failed  time.Time
	failing once
	// restarted is given when a container has started after the failed probe.
	restarted once
}

// newRestart is for a worker that has had no lease.
func newRestart() *restart { return &restart{begun: newOnce(), probed: newOnce()} }

// Need notes that the worker must be restarted, since it has lost its lease.
func (r *restart) Need() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.held, r.failed = true, time.Time{}, time.Time{}
	r.probed = newOnce()
}

// Admitted notes that a worker has the lease.
func (r *restart) Admitted() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.open, r.begun = false, true, newOnce()
}

// Lost notes that the worker has lost the lease.
func (r *restart) Lost() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open = false
}

// Needed reports whether the worker must be restarted.
func (r *restart) Needed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.needed
}

// Begin handles the message that nothing of earlier workers is left, and that the next worker begins when it hears that the lease is held.
// It reports whether the next worker still has to wait for the lease.
func (r *restart) Begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.open {
		r.begun.give()
	}
	return !r.open
}

// offer notes that the lease for the new worker is held.
func (r *restart) offer() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held, r.failed = time.Now(), time.Time{}
	r.failing, r.restarted = newOnce(), newOnce()
}

// Alive decides a liveness probe of the kubelet that was sent at a time.
func (r *restart) Alive(sent time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastProbe = time.Now()
	if !r.needed {
		return true
	}
	r.probed.give()
	// A probe that was sent before the lease was held may belong to a container that has ended since. The container after it may have
	// read something by now.
	if r.held.IsZero() || !sent.After(r.held.Add(requestTick)) || isGiven(r.restarted) {
		return true
	}
	if r.failed.IsZero() {
		r.failed = sent
		r.failing.give()
	}
	return false
}

// Started takes note of a startup probe of the kubelet that was sent at a time. Such probes
// come before the first liveness probe of a container and never after it.
func (r *restart) Started(sent time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.needed && !r.failed.IsZero() && sent.After(r.failed.Add(requestTick)) {
		r.restarted.give()
	}
}

// isProbed reports whether the kubelet watches the worker.
func (r *restart) isProbed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.lastProbe) < probeMemory
}

// hasBegun reports whether somebody has said that a new worker begins.
func (r *restart) hasBegun() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return isGiven(r.begun)
}

// reset ends the wait for a new worker that needs no lease to begin.
func (r *restart) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed, r.begun = false, newOnce()
}

// isGiven reports whether a signal was given.
func isGiven(o once) bool {
	select {
	case <-o.c:
		return true
	default:
		return false
	}
}

// signals returns the channels of the present wait.
func (r *restart) signals() (begun, probed, failing, restarted <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.begun.c, r.probed.c, r.failing.c, r.restarted.c
}
