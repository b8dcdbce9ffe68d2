package jobs

import "strings"

// Reason is the code for a job's [Status.Detail]: why the job is waiting, or what is known about
// its stale attempt. Programs branch on the code, and people read the detail. The codes are stored
// in the sidecars' reports, so they must not change.
type Reason string

// The reasons why a job is waiting.
const (
	// ReasonCallerHoldsKey means that the job that called this job holds its key.
	ReasonCallerHoldsKey Reason = "caller_holds_key"
)

// The reasons of a stale attempt.
const (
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
	case strings.HasPrefix(detail, DetailLeftover):
		return ReasonStaleLeftover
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
func (s Status) NeedsAttention() bool { return s.State == Lost && !Reason("").Or(s.Detail).IsHandled() }
