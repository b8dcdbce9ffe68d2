package leases

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// livenessCheckInterval is the pause between two checks for workers that are silent.
	livenessCheckInterval = 200 * time.Millisecond
	// stallThreshold is how late a check must be to show that this process was paused. The heartbeats of its workers may
	// then be unread.
	stallThreshold = time.Second
)

// Conn is a connection of a worker that a lease can be bound to.
type Conn interface {
	// Ended reports whether the connection has ended.
	Ended() bool
}

// workerBinding has the conditions under which a lease ends with its worker.
type workerBinding struct {
	// heartbeat is how long the worker may be silent; zero for no limit.
	heartbeat time.Duration
	// bound is set when the lease ends with its connections, which are in conns.
	bound bool
	conns map[Conn]bool
	// announced is set when the worker knows of the lease.
	announced bool
	// due is the boot time at which the worker's heartbeat times out. For a bound lease without a connection, due is the
	// deadline for binding the lease again.
	due time.Duration
}

// liveness ends the leases of dead or hanging workers. A bound lease ends with its last connection, and a lease with a
// heartbeat ends when the worker misses one. A lease without a tie is renewed as long as the sidecar runs.
type liveness struct {
	clock leaseclient.Clock
	// firstTimeout is the timeout for the first heartbeat, and for a new connection after a restart of the sidecar.
	firstTimeout time.Duration

	mu       sync.Mutex
	bindings map[string]*workerBinding
	// toRelease has the leases that must be released, by lease id. wake signals that there are some.
	toRelease map[string]leaseclient.LossReason
	wake      chan struct{}
	// checked is the boot time of the last check.
	checked time.Duration
}

func newLiveness(clock leaseclient.Clock, first time.Duration) *liveness {
	return &liveness{
		clock: clock, firstTimeout: first, bindings: map[string]*workerBinding{}, toRelease: map[string]leaseclient.LossReason{},
		wake: make(chan struct{}, 1), checked: clock.Boot(),
	}
}

// register creates the tie of a lease, before any worker knows of the lease. If the tie exists, the connection is added to
// it, and a different heartbeat is an idempotency conflict. conn may be nil.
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
			Detail: "the lease was acquired with another heartbeat_ms",
		}
	}
	x.bound = x.bound || bound
	if conn != nil && !conn.Ended() {
		x.conns[conn] = true
	}
	return nil
}

// start starts the timeout of a tie, once the worker knows of the lease. first is set if the worker may not have
// started yet.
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
		b.scheduleRelease(leaseID, leaseclient.LossWorkerGone) // the connection ended before the worker was told
	}
}

// bind ties a lease to one more connection, if it is held.
func (b *liveness) bind(leaseID string, conn Conn, held func() bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	// The check is made under the lock, so that a later loss of the lease finds the tie and removes it.
	if !held() {
		return false
	}
	delete(b.toRelease, leaseID) // the worker has reconnected in time
	x := b.bindings[leaseID]
	if x == nil {
		x = &workerBinding{conns: map[Conn]bool{}, announced: true}
		b.bindings[leaseID] = x
	}
	x.bound, x.conns[conn] = true, true
	x.due = b.clock.Boot() + x.heartbeat
	return true
}

// recordHeartbeat records a worker's heartbeat.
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

// connClosed notes that a connection has ended. Leases that were bound to this connection alone are released.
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

// settingsOf returns the heartbeat of a lease, and whether the lease ends with its connections.
func (b *liveness) settingsOf(leaseID string) (heartbeat time.Duration, bound bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x := b.bindings[leaseID]; x != nil {
		return x.heartbeat, x.bound
	}
	return 0, false
}

// scheduleRelease schedules a lease for release. The lock is held.
func (b *liveness) scheduleRelease(leaseID string, why leaseclient.LossReason) {
	if _, ok := b.toRelease[leaseID]; !ok {
		b.toRelease[leaseID] = why
	}
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// check finds workers that were silent for too long.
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
			x.due += late // this process was paused, and may not have read heartbeats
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

// takeToRelease returns the leases that must be released, and clears the list.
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

// forget drops the tie of a lease that has ended.
func (b *liveness) forget(leaseID string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.bindings, leaseID)
	delete(b.toRelease, leaseID)
}
