package leases

import (
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// TrackWorker arranges for a lease to be released when its worker misses a heartbeat or, if bound
// is set, when the worker's last connection closes. Call it before [Manager.Keep]. conn may be nil.
// It returns an idempotency conflict if the lease is already tracked with a different heartbeat.
func (m *Manager) TrackWorker(leaseID string, heartbeat time.Duration, bound bool, conn Conn) error {
	defer m.bindingChanged(leaseID)
	return m.liveness.register(leaseID, heartbeat, bound, conn)
}

// CheckRepeatedAcquire returns an idempotency conflict if a retried acquire request would change
// the heartbeat of a lease that this sidecar holds, or bind a lease that wasn't bound to a
// connection. The store can't detect this, because it never sees those parameters.
func (m *Manager) CheckRepeatedAcquire(leaseID string, heartbeat time.Duration, bound bool) error {
	m.mu.Lock()
	l := m.byID[leaseID]
	isKept := l != nil && l.keeper != nil && !l.lost()
	m.mu.Unlock()
	if first, isBound := m.liveness.settingsOf(leaseID); isKept && (first != heartbeat || bound && !isBound) {
		return &leaseclient.Error{
			Code: leaseclient.CodeIdempotencyConflict, Op: "acquire",
			Detail: "this request repeats an earlier acquire request, but with a different heartbeat_ms or bind",
		}
	}
	return nil
}

// Bind binds a lease to an additional worker connection. It returns false unless this sidecar
// acquired the lease and still holds it.
func (m *Manager) Bind(leaseID string, conn Conn) bool {
	defer m.bindingChanged(leaseID)
	k := m.Keeper(leaseID)
	return k != nil && !k.Adopted() && m.liveness.bind(leaseID, conn, func() bool { return k.Loss().Reason == "" })
}

// RecordHeartbeat records a worker's heartbeat for the given lease.
func (m *Manager) RecordHeartbeat(leaseID string) { m.liveness.recordHeartbeat(leaseID) }

// ReleaseForSilentWorker releases a lease as if its worker had missed a heartbeat.
func (m *Manager) ReleaseForSilentWorker(leaseID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.byID[leaseID]; l != nil {
		m.startRelease(l, leaseclient.LossWorkerSilent)
	}
}

// ConnClosed records that a worker's connection has closed. Leases for which it was the last bound
// connection are released.
func (m *Manager) ConnClosed(conn Conn) { m.liveness.connClosed(conn) }

// releaseOrphans releases the leases of workers that have disconnected or missed a heartbeat.
func (m *Manager) releaseOrphans() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, why := range m.liveness.takeToRelease() {
		if l := m.byID[id]; l != nil && l.held() {
			m.log.Warn("releasing a lease because its worker disconnected or missed its heartbeat",
				zap.String("target_id", l.ref.Identity.TargetID), zap.String("lease_id", id), zap.String("reason", string(why)))
			m.startRelease(l, why)
		}
	}
}
