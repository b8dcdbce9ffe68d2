package leases

import "github.com/starintel/fencerider/leaseclient"

// lossCauses explain to a worker why its lease is not held.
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
	// causeJobOver is the cause of a job's lease that was released.
	causeJobOver = "the job of this target is over: the worker has acknowledged or rejected it before this write, or its channel has closed"
	// causeEndedAtStore is the cause if the store has ended the lease and the keeper has not noticed yet.
	causeEndedAtStore = "the lease has just ended at the lease store: it has expired, a failover has lost it, or an operator has taken it away"
)

// explainLost adds to the store's refusal why a lease is not held.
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
