package leases

import "github.com/starintel/fencerider/leaseclient"

// lossCauses maps each reason for losing a lease to the explanation that the worker receives when a
// write is refused.
var lossCauses = map[leaseclient.LossReason]string{
	leaseclient.LossExpired:            "the lease expired before it was renewed; the sidecar may have been paused or throttled",
	leaseclient.LossRenewalRejected:    "the lease store (Valkey) refused to renew the lease because it was no longer active",
	leaseclient.LossBackendUnavailable: "the lease expired while the lease store (Valkey) was unreachable",
	leaseclient.LossReleased:           "the lease was released before this write",
	leaseclient.LossForceReleased:      "an operator has force-released the lease",
	leaseclient.LossRevoked:            "an operator has revoked the lease",
	leaseclient.LossMaxLifetime:        "the lease has reached its maximum lifetime",
	leaseclient.LossWorkerGone:         "the lease was released when the worker's connection to the event socket closed",
	leaseclient.LossWorkerSilent:       "the lease was released because the worker missed its heartbeat or had no RabbitMQ consumer",
	leaseclient.LossShuttingDown:       "the lease was released because the sidecar is shutting down",
}

const (
	// causeJobOver explains a write that was refused because its job had already ended, which
	// released the job's lease.
	causeJobOver = "the job for this key ended before this write: the worker had acknowledged or rejected it, or its channel had closed"
	// causeEndedAtStore explains a write that was refused because the lease ended in the store
	// before this sidecar noticed.
	causeEndedAtStore = "the lease has just ended: it expired, was lost in a Valkey failover, or was revoked " +
		"or force-released by an operator"
)

// explainLost adds the reason why the lease ended to a lease_lost error from the store, unless the
// error already has an explanation.
func (m *Manager) explainLost(ref leaseclient.Ref, refusal error) error {
	if leaseclient.AsError(refusal).Detail != "" {
		return refusal
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.byID[ref.LeaseID]
	if l == nil || l.keeper == nil {
		return refusal
	}
	reason := l.keeper.Loss().Reason
	if reason == "" && l.phase >= releasing {
		reason = leaseclient.LossReleased
	}
	cause := lossCauses[reason]
	switch {
	case reason == "":
		cause = causeEndedAtStore
	case reason == leaseclient.LossReleased && l.usage != nil && l.usage.forJob:
		cause = causeJobOver
	}
	return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin", Detail: cause, Err: refusal}
}
