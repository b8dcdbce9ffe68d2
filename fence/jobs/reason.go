package jobs

import "strings"

// Reason is the code for a job's [Status.Detail]: why the job is waiting, or what is known about
// its stale attempt. Programs branch on the code, and people read the detail. The codes are stored
// in the sidecars' reports, so they must not change.
type Reason string

// The reasons why a job is waiting.
const (
	// ReasonKeyRunning and ReasonBehindEarlierJob mean that an earlier job for the key is at this
	// sidecar's worker, or is itself waiting in this sidecar.
	ReasonKeyRunning       Reason = "key_running"
	ReasonBehindEarlierJob Reason = "behind_earlier_job"
	// ReasonKeyBusy means that another client holds the key or is ahead in line for it.
	ReasonKeyBusy Reason = "key_busy"
	// ReasonCallerHoldsKey means that the job that called this job holds its key.
	ReasonCallerHoldsKey Reason = "caller_holds_key"
	// ReasonWorkerBusy means that the worker has no room, and ReasonUndelivered that the job is only
	// waiting for its delivery to an idle worker.
	ReasonWorkerBusy  Reason = "worker_busy"
	ReasonUndelivered Reason = "undelivered"
	// The remaining reasons correspond to the constants of waitReason.
	ReasonRetryBackoff    Reason = "retry_backoff"
	ReasonServerDown      Reason = "server_down"
	ReasonStaleAttempt    Reason = "stale_attempt"
	ReasonAttemptStopping Reason = "attempt_stopping"
	ReasonRequeueDeferred Reason = "requeue_deferred"
	ReasonRevoked         Reason = "revoked"
	ReasonCancelling      Reason = "cancelling"
	ReasonAcquireFailed   Reason = "acquire_failed"
)

// code returns the [Reason] for a job that is waiting because of why.
func (why waitReason) code() Reason {
	switch why {
	case whyQueued:
		return ReasonWorkerBusy
	case whyKeyAtWorker:
		return ReasonKeyRunning
	case whyKeyBusy:
		return ReasonKeyBusy
	case whyRetryBackoff:
		return ReasonRetryBackoff
	case whyServerDown:
		return ReasonServerDown
	case whyStaleAttempt:
		return ReasonStaleAttempt
	case whyAttemptStopping:
		return ReasonAttemptStopping
	case whyRequeueDeferred:
		return ReasonRequeueDeferred
	case whyRevoked:
		return ReasonRevoked
	case whyCancelling:
		return ReasonCancelling
	default:
		return ReasonAcquireFailed
	}
}

// The reasons of a stale attempt.
const (
	// ReasonStaleRunning means that the attempt may still be running, and can block later jobs.
	ReasonStaleRunning Reason = "stale_running"
	// ReasonStaleFenced means that the attempt's writes carry its lease ID, so they are refused.
	ReasonStaleFenced Reason = "stale_fenced"
	// ReasonStaleStopping means that a client library is stopping the attempt.
	ReasonStaleStopping Reason = "stale_stopping"
	// ReasonStaleUntilRestart means that an operator has asked for the worker to be restarted.
	ReasonStaleUntilRestart Reason = "stale_until_restart"
	// ReasonStaleLeftover means that an interrupted attempt may have left a thread running.
	ReasonStaleLeftover Reason = "stale_leftover"
)

// Or returns r unless it is empty. Sidecars running v0.19.0 report no codes, so Or then derives the
// code from the detail that they report.
func (r Reason) Or(detail string) Reason {
	switch {
	case r != "":
		return r
	case strings.HasPrefix(detail, DetailStaleWithLeaseID):
		return ReasonStaleFenced
	case strings.HasPrefix(detail, DetailStaleStopping):
		return ReasonStaleStopping
	case strings.HasPrefix(detail, DetailStaleUntilRestart):
		return ReasonStaleUntilRestart
	case strings.HasPrefix(detail, "the job that called this one "):
		return ReasonCallerHoldsKey
	}
	return ""
}

// EndsSoon reports whether a stale attempt is being stopped, or its worker is about to be restarted.
func (r Reason) EndsSoon() bool { return r == ReasonStaleStopping || r == ReasonStaleUntilRestart }

// IsHandled reports whether a stale attempt needs no operator, because it is harmless or ends soon.
func (r Reason) IsHandled() bool { return r == ReasonStaleFenced || r.EndsSoon() }

// NeedsAttention reports whether s is a stale attempt that isn't known to be harmless or about to
// stop.
func (s Status) NeedsAttention() bool { return s.State == Lost && !s.Reason.Or(s.Detail).IsHandled() }
