package fence

import (
	"encoding/json"
	"strconv"

	"github.com/starintel/fencerider/fence/policy"
)

// HeaderOrigin has the origin of a job in the copy that its worker publishes, since the copy gets a stamp of its own.
const HeaderOrigin = HeaderPrefix + "origin"

// NoOriginReason says why a stamped message gives its job no origin, and what to change.
type NoOriginReason string

// The gaps.
const (
	NoOriginRule       NoOriginReason = "the rule of its queue needs retry_and_reply: with_job and per_target: one"
	NoOriginShortStamp NoOriginReason = "its stamp names no lock; the sender's rule needs stamp: full"
	NoOriginOwnLock    NoOriginReason = "its stamp is of the job's own lock; the storing worker needs another actor_name than the sender"
)

// JobOrigin is what the headers of a job say about its origin.
type JobOrigin struct {
	Origin
	// CommitID identifies the message that was first published, in all its copies and deliveries.
	CommitID string `json:"commit_id,omitempty"`
	// RetryLock is set in a message that may be a delayed retry, or be passed on. It is a retry for a job of this lock.
	RetryLock string `json:"retry_lock_key,omitempty"`
	// Gap is set if the message has a stamp, and the job has no origin.
	Gap NoOriginReason `json:"-"`
}

// OriginOfJob reads the origin of a job from the headers of its message. It returns nil if no rule has "origin: ordered".
//
// A stamp of the job's own lock is no origin. It may be that of a copy which the sidecar has not recognized. The tokens of such
// copies give the order of their failures, by which a newer result could be refused.
func OriginOfJob(p *policy.Policy, d policy.Decision, header func(name string) policy.Value) *JobOrigin {
	if header == nil || !p.OrdersOrigins() {
		return nil
	}
	text := func(name string) string { return header(name).Text }
	token, _ := strconv.ParseUint(text(HeaderToken), 10, 64) // checked refuses the value that comes with an error
	var o JobOrigin
	switch carried := text(HeaderOrigin); {
	case !d.OnePerKey || !d.WithJob:
		// The lease of a write names no single job, or a copy loses the origin.
		o.Gap = NoOriginRule
	case carried != "":
		_ = json.Unmarshal([]byte(carried), &o) // a value that cannot be read is no origin
		if own := d.Identity.LockKey(); o.RetryLock != "" && o.RetryLock != own && text(HeaderLockKey) != own {
			o.ViaLock, o.ViaToken = text(HeaderLockKey), token
		}
	case text(HeaderToken) == "":
	case text(HeaderLockKey) == "":
		o.Gap = NoOriginShortStamp
	case text(HeaderLockKey) == d.Identity.LockKey():
		o.Gap = NoOriginOwnLock
	default:
		o.Origin = Origin{LockKey: text(HeaderLockKey), Token: token}
		o.LeaseID, o.ExecutionID, o.TraceID = text(HeaderLeaseID), text(HeaderExecution), text(HeaderTrace)
		o.CommitID = text(HeaderCommitID)
	}
	o.ViaLock, o.ViaToken = o.via().LockKey, o.via().Token
	o.Origin, o.CommitID, o.RetryLock = o.sanitized(), validID(o.CommitID), ""
	return &o
}

// ForCopy returns the value of [HeaderOrigin] for a copy of the job; empty for no header. The copy of a job without an origin
// gets "{}", so that its own stamp is not taken for one. o may be nil.
func (o *JobOrigin) ForCopy() string {
	if o == nil || o.Gap == NoOriginRule {
		return ""
	}
	b, _ := json.Marshal(o) // strings and numbers always encode
	return string(b)
}
