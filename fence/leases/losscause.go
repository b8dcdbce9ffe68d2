package leases

import "github.com/starintel/fencerider/leaseclient"

// lossCauses maps each reason for losing a lease to the explanation that the worker receives when a
// write is refused.
var lossCauses = map[leaseclient.LossReason]string{
	leaseclient.LossExpired:            "the lease has expired before it was renewed, as after a pause of the sidecar",
	leaseclient.LossRenewalRejected:    "the lease store has refused to renew the lease, since it had ended there",
	leaseclient.LossBackendUnavailable: "the lease has expired while the lease store was unreachable",
	leaseclient.LossReleased:           "the lease was released before this write",
	leaseclient.LossForceReleased:      "an operator has released the lease by force",
	leaseclient.LossRevoked:            "an operator has revoked the lease",
	leaseclient.LossMaxLifetime:        "the lease has reached its maximum lifetime",
	leaseclient.LossWorkerGone:         "the lease was released when the worker's connection to the event socket closed",
	leaseclient.LossWorkerSilent:       "the lease was released when the worker missed its heartbeat, or had no consumer",
	leaseclient.LossShuttingDown:       "the lease was released because the sidecar shuts down",
}

const (
	// causeJobOver explains a write that was refused because its job had already ended, which
	// released the job's lease.
	causeJobOver = "the job of this target is over: the worker has acknowledged or rejected it before this write, or its channel has closed"
	// causeEndedAtStore explains a write that was refused because the lease ended in the store
	// before this sidecar noticed.
	causeEndedAtStore = "the lease has just ended at the lease store: it has expired, a failover has lost it, or an operator has taken it away"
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
