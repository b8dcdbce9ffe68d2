package leaseclient

// LossReason is the reason why a lease is no longer held.
type LossReason string

// These are the reasons for losing a lease. A worker is notified once per lost lease, with exactly
// one reason.
const (
	// LossExpired means that the lease expired before it was renewed.
	LossExpired LossReason = "expired"
	// LossRenewalRejected means that the lease store refused a renewal because this owner no longer
	// holds the lease.
	LossRenewalRejected LossReason = "renewal_rejected"
	// LossBackendUnavailable means that renewals kept failing until the lease was within its safety
	// margin (see [Margin]) of expiring.
	LossBackendUnavailable LossReason = "backend_unavailable"
	// LossReleased means that the worker released the lease, or that the sidecar released it on the
	// worker's behalf.
	LossReleased LossReason = "released"
	// LossForceReleased and LossRevoked mean that an administrator force-released or revoked the
	// lease.
	LossForceReleased LossReason = "force_released"
	LossRevoked       LossReason = "revoked"
	// LossMaxLifetime means that the lease reached its maximum lifetime and couldn't be renewed any
	// further.
	LossMaxLifetime LossReason = "max_lifetime"
	// LossWorkerGone means that the lease was released because the worker connection that it was
	// bound to closed. LossWorkerSilent means that the lease was released because the worker missed
	// its heartbeat.
	LossWorkerGone   LossReason = "worker_gone"
	LossWorkerSilent LossReason = "worker_silent"
	// LossShuttingDown means that the sidecar is shutting down.
	LossShuttingDown LossReason = "shutting_down"
)

// LossReasons returns every [LossReason], in the same order as in the documentation.
func LossReasons() []LossReason {
	return []LossReason{
		LossExpired, LossRenewalRejected, LossBackendUnavailable, LossReleased,
		LossForceReleased, LossRevoked, LossMaxLifetime, LossWorkerGone, LossWorkerSilent, LossShuttingDown,
	}
}

// Loss describes why a [Keeper] considers its lease lost.
type Loss struct {
	Reason LossReason
	// Err is the last error that occurred before the lease was lost, for logging. It may be nil.
	Err error
}
