package fence

import (
	"encoding/json"
	"strconv"

	"github.com/starintel/fencerider/fence/policy"
)

// HeaderOrigin is the AMQP header that preserves a job's [Origin] when the worker republishes the
// job, for example to retry it. A separate header is needed because the republished message gets a
// new stamp.
const HeaderOrigin = HeaderPrefix + "origin"

// NoOriginReason explains to an operator why a job has no [Origin] even though its message is
// stamped, and which setting to change.
type NoOriginReason string

// The reasons why a job can lack an origin.
const (
	NoOriginRule       NoOriginReason = "the policy rule for the job's queue must set retry_and_reply: with_job and per_target: one"
	NoOriginShortStamp NoOriginReason = "the message's stamp has no lock key; set stamp: full in the publisher's policy rule"
	NoOriginOwnLock    NoOriginReason = "the message was published under the same lock as the job that consumes it; " +
		"give the consuming worker a different actor_name from the publisher"
)

// JobOrigin is a job's [Origin] and related details, as read from the headers of the job's message.
type JobOrigin struct {
	Origin
	// CommitID is the commit ID of the originally published message. It stays the same across retry
	// messages and redeliveries.
	CommitID string `json:"commit_id,omitempty"`
	// RetryLock is the lock key of the job that published the message. It is set only if the
	// sidecar couldn't tell whether that job was scheduling its own retry or forwarding the message
	// to another worker. The receiving sidecar decides: the message is a retry if the receiving job
	// has the same lock key.
	RetryLock string `json:"retry_lock_key,omitempty"`
	// MissingReason explains why the job has no origin even though its message is stamped. It is empty
	// otherwise.
	MissingReason NoOriginReason `json:"-"`
}

// OriginOfJob reads a job's origin from the headers of its message. It returns nil if no policy
// rule has "origin: ordered".
//
// A stamp from the job's own lock doesn't count as an origin, because the message may be a retry
// that the sidecar didn't recognize. The fencing tokens of such retries reflect the order in which
// the jobs failed, so comparing them could refuse a newer result.
func OriginOfJob(p *policy.Policy, d policy.Decision, header func(name string) policy.Value) *JobOrigin {
	if header == nil || !p.OrdersOrigins() {
		return nil
	}
	text := func(name string) string { return header(name).Text }
	// The error can be ignored: ParseUint then returns an out-of-range token, which sanitized rejects.
	token, _ := strconv.ParseUint(text(HeaderToken), 10, 64)
	var o JobOrigin
	switch carried := text(HeaderOrigin); {
	case !d.OnePerKey || !d.WithJob:
		// The rule must set both OnePerKey and WithJob for a job to have an origin. Without
		// OnePerKey, jobs can share a lease, so a write's lease doesn't identify a single job.
		// Without WithJob, the origin isn't copied to a retry message.
		o.MissingReason = NoOriginRule
	case carried != "":
		_ = json.Unmarshal([]byte(carried), &o) // a malformed header counts as no origin
		if own := d.Identity.LockKey(); o.RetryLock != "" && o.RetryLock != own && text(HeaderLockKey) != own {
			o.ViaLock, o.ViaToken = text(HeaderLockKey), token
		}
	case text(HeaderToken) == "":
	case text(HeaderLockKey) == "":
		o.MissingReason = NoOriginShortStamp
	case text(HeaderLockKey) == d.Identity.LockKey():
		o.MissingReason = NoOriginOwnLock
	default:
		o.Origin = Origin{LockKey: text(HeaderLockKey), Token: token}
		o.LeaseID, o.ExecutionID, o.TraceID = text(HeaderLeaseID), text(HeaderExecution), text(HeaderTrace)
		o.CommitID = text(HeaderCommitID)
	}
	o.ViaLock, o.ViaToken = o.via().LockKey, o.via().Token
	o.Origin, o.CommitID, o.RetryLock = o.sanitized(), validID(o.CommitID), ""
	return &o
}

// ForCopy returns the value of [HeaderOrigin] for a republished copy of the job, or "" if the
// header should be omitted. For a job without an origin it returns "{}", so that the copy's own
// stamp isn't mistaken for an origin. o may be nil.
func (o *JobOrigin) ForCopy() string {
	if o == nil || o.MissingReason == NoOriginRule {
		return ""
	}
	b, _ := json.Marshal(o) // strings and numbers always encode
	return string(b)
}
