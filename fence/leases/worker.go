package leases

import (
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// TrackWorker makes a lease end when its worker misses a heartbeat and, if bound is set, when the worker's last connection
// closes. Call Tie before [Manager.Keep]. conn may be nil. If the lease already has a different heartbeat, the error is
// an idempotency conflict.
func (m *Manager) TrackWorker(leaseID string, heartbeat time.Duration, bound bool, conn Conn) error {
	defer m.bindingChanged(leaseID)
	return m.liveness.register(leaseID, heartbeat, bound, conn)
}

// CheckRepeatedAcquire returns an idempotency conflict if this sidecar has a lease, and a repeated acquisition would give it
// another heartbeat, or bind it. The store does not know these inputs.
func (m *Manager) CheckRepeatedAcquire(leaseID string, heartbeat time.Duration, bound bool) error {
	m.mu.Lock()
	l := m.byID[leaseID]
	isKept := l != nil && l.keeper != nil && !l.lost()
	m.mu.Unlock()
	if first, isBound := m.liveness.settingsOf(leaseID); isKept && (first != heartbeat || bound && !isBound) {
		return &leaseclient.Error{
			Code: leaseclient.CodeIdempotencyConflict, Op: "acquire", Detail: "the lease was acquired with another heartbeat_ms or bind",
		}
	}
	return nil
}

// Bind ties a lease to one more connection, if this sidecar has acquired the lease and holds it.
func (m *Manager) Bind(leaseID string, conn Conn) bool {
	defer m.bindingChanged(leaseID)
	k := m.Keeper(leaseID)
	return k != nil && !k.Adopted() && m.liveness.bind(leaseID, conn, func() bool { return k.Loss().Reason == "" })
}

// RecordHeartbeat records a worker's heartbeat.
func (m *Manager) RecordHeartbeat(leaseID string) { m.liveness.recordHeartbeat(leaseID) }

// ReleaseForSilentWorker releases a lease as if its worker had missed a heartbeat.
func (m *Manager) ReleaseForSilentWorker(leaseID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.byID[leaseID]; l != nil {
		m.startRelease(l, leaseclient.LossWorkerSilent)
	}
}

// ConnClosed notes that a connection has ended. Leases that were bound to this connection alone are released.
func (m *Manager) ConnClosed(conn Conn) { m.liveness.connClosed(conn) }

// releaseOrphans releases the leases of workers that are gone or silent.
func (m *Manager) releaseOrphans() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, why := range m.liveness.takeToRelease() {
		if l := m.byID[id]; l != nil && l.held() {
			m.log.Warn("the worker of a lease is gone, so the lease is released",
				zap.String("target_id", l.ref.Identity.TargetID), zap.String("lease_id", id), zap.String("reason", string(why)))
			m.startRelease(l, why)
		}
	}
}
