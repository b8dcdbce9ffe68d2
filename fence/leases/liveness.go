package leases

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// livenessCheckInterval is how often the manager checks for workers that have missed a
	// heartbeat.
	livenessCheckInterval = 200 * time.Millisecond
	// stallThreshold is how late a liveness check must run for the sidecar to conclude that its own
	// process was paused. Workers' heartbeats may have gone unread during the pause.
	stallThreshold = time.Second
)

// Conn is a worker's connection to the sidecar. A lease can be bound to a Conn, so that it is
// released when the connection closes.
type Conn interface {
	// Ended reports whether the connection has closed.
	Ended() bool
}

// workerBinding holds the heartbeat and connection state that decides whether a lease's worker is
// still alive.
type workerBinding struct {
	// heartbeat is the maximum time between the worker's heartbeats, or zero if none are required.
	heartbeat time.Duration
	// bound is set if the lease must be released once all the connections in conns have closed.
	bound bool
	conns map[Conn]bool
	// announced is set once the worker has been told about the lease.
	announced bool
	// due is the deadline for the worker's next heartbeat, as a duration since boot. For a bound
	// lease that has no connection, it is the deadline for the worker to reconnect.
	due time.Duration
}

// liveness detects workers that have died or hung, and schedules their leases for release. A bound
// lease is released when its last connection closes, and a lease with a heartbeat is released when
// the worker misses a heartbeat. A lease with neither is renewed for as long as the sidecar runs.
type liveness struct {
	clock leaseclient.Clock
	// firstTimeout is how long a worker has to send its first heartbeat, or to reconnect after the
	// sidecar restarts.
	firstTimeout time.Duration

	mu       sync.Mutex
	bindings map[string]*workerBinding
	// toRelease maps the ID of each lease that must be released to the reason. wake is signalled
	// when a lease is added.
	toRelease map[string]leaseclient.LossReason
	wake      chan struct{}
	// checked is the time of the last liveness check, as a duration since boot.
	checked time.Duration
}

func newLiveness(clock leaseclient.Clock, first time.Duration) *liveness {
	return &liveness{
		clock: clock, firstTimeout: first, bindings: map[string]*workerBinding{}, toRelease: map[string]leaseclient.LossReason{},
		wake: make(chan struct{}, 1), checked: clock.Boot(),
	}
}

// register creates a lease's workerBinding, and must be called before any worker is told about the
// lease. If the binding already exists, conn is added to it, and a different heartbeat returns an
// idempotency conflict. conn may be nil.
func (b *liveness) register(leaseID string, heartbeat time.Duration, bound bool, conn Conn) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	x := b.bindings[leaseID]
	switch {
	case x == nil && heartbeat == 0 && !bound:
		return nil
	case x == nil:
		x = &workerBinding{heartbeat: heartbeat, conns: map[Conn]bool{}}
		b.bindings[leaseID] = x
	case x.heartbeat != heartbeat:
		return &leaseclient.Error{
			Code: leaseclient.CodeIdempotencyConflict, Op: "acquire",
			Detail: "this request repeats an earlier acquire request, but with a different heartbeat_ms",
		}
	}
	x.bound = x.bound || bound
	if conn != nil && !conn.Ended() {
		x.conns[conn] = true
	}
	return nil
}

// start starts a lease's heartbeat timer, once the worker has been told about the lease. If first
// is set, the worker may still be starting up, and is given at least firstTimeout.
func (b *liveness) start(leaseID string, first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	x := b.bindings[leaseID]
	if x == nil || x.announced {
		return
	}
	x.announced = true
	x.due = b.clock.Boot() + x.heartbeat
	if first {
		x.due = b.clock.Boot() + max(b.firstTimeout, x.heartbeat)
	} else if x.bound && len(x.conns) == 0 {
		// the worker disconnected before it was told about the lease
		b.scheduleRelease(leaseID, leaseclient.LossWorkerGone)
	}
}

// bind binds a lease to an additional connection. It returns false if the lease is no longer held.
func (b *liveness) bind(leaseID string, conn Conn, held func() bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	// Call held with b.mu locked, so that if the lease is lost right afterward, forget finds the
	// new binding and removes it.
	if !held() {
		return false
	}
	delete(b.toRelease, leaseID) // the worker reconnected in time
	x := b.bindings[leaseID]
	if x == nil {
		x = &workerBinding{conns: map[Conn]bool{}, announced: true}
		b.bindings[leaseID] = x
	}
	x.bound, x.conns[conn] = true, true
	x.due = b.clock.Boot() + x.heartbeat
	return true
}

// recordHeartbeat records a worker's heartbeat for a lease, and cancels any pending release for a
// missed heartbeat.
func (b *liveness) recordHeartbeat(leaseID string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x := b.bindings[leaseID]; x != nil && x.announced && x.heartbeat > 0 {
		x.due = b.clock.Boot() + x.heartbeat
		if b.toRelease[leaseID] == leaseclient.LossWorkerSilent {
			delete(b.toRelease, leaseID)
		}
	}
}

// connClosed records that a connection has closed, and schedules the release of the leases for
// which it was the last connection.
func (b *liveness) connClosed(conn Conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, x := range b.bindings {
		if !x.conns[conn] {
			continue
		}
		delete(x.conns, conn)
		if len(x.conns) == 0 && x.announced {
			b.scheduleRelease(id, leaseclient.LossWorkerGone)
		}
	}
}

// settingsOf returns a lease's heartbeat timeout, and whether the lease is bound to the worker's
// connections.
func (b *liveness) settingsOf(leaseID string) (heartbeat time.Duration, bound bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x := b.bindings[leaseID]; x != nil {
		return x.heartbeat, x.bound
	}
	return 0, false
}

// scheduleRelease schedules a lease for release. b.mu must be held.
func (b *liveness) scheduleRelease(leaseID string, why leaseclient.LossReason) {
	if _, ok := b.toRelease[leaseID]; !ok {
		b.toRelease[leaseID] = why
	}
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// check schedules the release of leases whose worker has missed its heartbeat or hasn't reconnected
// in time.
func (b *liveness) check() {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.clock.Boot()
	late := now - b.checked - livenessCheckInterval
	b.checked = now
	for id, x := range b.bindings {
		waits := x.heartbeat > 0 || x.bound && len(x.conns) == 0
		if !x.announced || !waits {
			continue
		}
		if late > stallThreshold {
			x.due += late // this process was paused, so heartbeats may still be unread
		}
		if now < x.due {
			continue
		}
		why := leaseclient.LossWorkerSilent
		if x.bound && len(x.conns) == 0 {
			why = leaseclient.LossWorkerGone
		}
		b.scheduleRelease(id, why)
	}
}

// takeToRelease returns the leases that are scheduled for release, and stops tracking them.
func (b *liveness) takeToRelease() map[string]leaseclient.LossReason {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := b.toRelease
	b.toRelease = map[string]leaseclient.LossReason{}
	for id := range out {
		delete(b.bindings, id)
	}
	return out
}

// forget stops tracking the worker of a lease that has ended.
func (b *liveness) forget(leaseID string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.bindings, leaseID)
	delete(b.toRelease, leaseID)
}
