package leaseclient

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Call contains the fields common to all requests that modify a lease.
type Call struct {
	// RequestID is a globally unique idempotency key. Retrying a request with the same ID and the
	// same inputs returns the original result and changes nothing.
	RequestID string
	// Deadline is the time, on the caller's clock, by which the operation must start. It is
	// required. The lease store refuses a request that arrives after its deadline.
	Deadline time.Time
	// Repeated makes the request a read-only lookup of the result of an earlier request with the
	// same RequestID. If there was no such request, the call fails with [CodeNotFound].
	Repeated bool
}

// AcquireRequest asks for a lease on an identity that isn't currently leased.
type AcquireRequest struct {
	Call
	Identity Identity
	Owner    Owner
	// TTL and MaxLifetime are optional. Zero selects the default from the lease store's
	// [TimePolicy].
	TTL         time.Duration
	MaxLifetime time.Duration
	ExecutionID string
	JobID       string
	TraceID     string
	// Metadata is an optional, size-limited JSON object to store with the lease. It must not
	// contain secrets.
	Metadata map[string]any
	// Replaces identifies a lease that StarIntel (an external lease service) granted and passed
	// along with the caller's job. The new lease atomically replaces that lease, and receives a
	// higher fencing token. If a process has already adopted StarIntel's lease, the request fails
	// with a conflict instead.
	Replaces StarIntelLease
	// Brief requests a per-job lease, which covers a single job or write that starts immediately.
	// The caller must not retry the request after receiving its reply. Only the process that
	// acquired a per-job lease releases it.
	Brief bool
	// Local promises that the process that acquires the lease will also renew and release it. The
	// release then doesn't need to be recorded in the [Registry]. After the lease store restarts,
	// other processes can't use the lease until the acquiring process has renewed it. Local is
	// ignored if Brief is set.
	Local bool
	// Turn, if set, makes the acquisition fail with a conflict while an earlier job is waiting for
	// the same lock.
	Turn *Turn
}

// StarIntelLease identifies a lease that was granted by StarIntel, an external service that can
// share locks with Fencerider. The zero value means that there is no such lease.
type StarIntelLease struct {
	LeaseID string
	Token   uint64
}

// RenewRequest asks to extend a lease. The fields that identify the lease and its owner must all
// match the stored lease.
type RenewRequest struct {
	Call
	Identity    Identity
	LeaseID     string
	PrincipalID string
	InstanceID  string
	Token       uint64
	// Once promises that the request won't be retried with the same ID, so the lease store doesn't
	// need to save its result. This saves memory, because a [Keeper] may renew a lease thousands of
	// times, each time with a new request ID.
	Once bool
}

// ReleaseRequest asks to release a lease. The fields that identify the lease and its owner must all
// match the stored lease.
type ReleaseRequest struct {
	Call
	Identity    Identity
	LeaseID     string
	PrincipalID string
	InstanceID  string
	Token       uint64
	// Brief is set when releasing a per-job lease, which was either acquired with
	// [AcquireRequest].Brief or adopted for a single job.
	Brief *BriefRelease
}

// BriefRelease contains the options for releasing a per-job lease (see [AcquireRequest].Brief).
// Only the holder ever looks up such a lease, so the lease store retains little about it. The saved
// results of the lease's requests are discarded a minute after the release. Only a short entry
// remains in the lease history.
type BriefRelease struct {
	// AcquiredBy is the ID of the request that acquired the lease.
	AcquiredBy string
	// IfIdle makes the release conditional. If the lock has an unfinished commit, or couldn't
	// accept a new commit immediately, the lease isn't released and the error wraps [ErrNotIdle].
	IfIdle bool
	// Endings lists finished commits that the lease store may remove from the commit log before it
	// releases the lease, like [BeginRequest].Endings. If a release with IfIdle succeeds, these
	// commits have been removed.
	Endings []Ending
}

// InspectRequest asks for a lease record. Set either Identity or LeaseID, but not both.
type InspectRequest struct {
	Identity Identity
	LeaseID  string
	Deadline time.Time
}

// NewID returns a new ID that consists of the given prefix, such as "request", an underscore and
// 128 random bits.
func NewID(prefix string) string {
	return prefix + "_" + strings.ToLower(rand.Text())
}

// MadeUpTrace reports whether a trace ID was generated automatically because the caller didn't
// supply a trace ID when acquiring the lease. Generated IDs start with "trace_".
func MadeUpTrace(id string) bool { return strings.HasPrefix(id, "trace_") }

// isPlainIdentifier reports whether id can be used in logs, headers and JSON without escaping. It
// is called for every commit, so it must be fast.
func isPlainIdentifier(id string) bool {
	for i := range len(id) {
		c := id[i]
		letter := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z'
		if letter || c >= '0' && c <= '9' {
			continue
		}
		if i == 0 || strings.IndexByte("._:@/+=-", c) < 0 {
			return false
		}
	}
	return true
}

// ValidateIdentifier checks the length and characters of an ID, such as a request ID. If value is
// invalid, it returns an [*InvalidError] for the given field.
func ValidateIdentifier(field, value string) error {
	switch {
	case value == "":
		return &InvalidError{Field: field, Reason: "is required"}
	case len(value) > MaxIdentifierBytes:
		return &InvalidError{Field: field, Reason: fmt.Sprintf("must not be longer than %d bytes", MaxIdentifierBytes)}
	case strings.Contains(value, ".."):
		return &InvalidError{Field: field, Reason: "must not contain '..'"}
	case !isPlainIdentifier(value):
		return &InvalidError{Field: field, Reason: "must start with a letter or a digit and contain only letters, digits and . _ : @ / + = -"}
	}
	return nil
}

func (c Call) validate() error {
	if err := ValidateIdentifier("request_id", c.RequestID); err != nil {
		return err
	}
	return validateDeadline(c.Deadline)
}

// validateLeaseCall validates the fields that renew and release requests have in common.
func validateLeaseCall(c Call, id Identity, leaseID, principal, instance string, token uint64) error {
	if err := c.validate(); err != nil {
		return err
	}
	if err := id.validate(); err != nil {
		return err
	}
	if err := validateIdentifiers(
		namedValue{"lease_id", leaseID}, namedValue{"owner_principal_id", principal}, namedValue{"service_instance_id", instance},
	); err != nil {
		return err
	}
	return validateToken(token)
}

// Validate checks that the request is well formed. It doesn't check whether the caller holds the
// lease.
func (r RenewRequest) Validate() error {
	return validateLeaseCall(r.Call, r.Identity, r.LeaseID, r.PrincipalID, r.InstanceID, r.Token)
}

// Validate checks that the request is well formed. It doesn't check whether the caller holds the
// lease.
func (r ReleaseRequest) Validate() error {
	return validateLeaseCall(r.Call, r.Identity, r.LeaseID, r.PrincipalID, r.InstanceID, r.Token)
}

// Validate checks that the request is well formed. TTL and MaxLifetime are checked separately, by
// the lease store's [TimePolicy].
func (r AcquireRequest) Validate() error {
	if err := r.Call.validate(); err != nil {
		return err
	}
	if err := r.Identity.validate(); err != nil {
		return err
	}
	if err := validateIdentifiers(
		namedValue{"owner_principal_id", r.Owner.PrincipalID}, namedValue{"owner_client_id", r.Owner.ClientID},
		namedValue{"owner_credential_id", r.Owner.CredentialID}, namedValue{"service_instance_id", r.Owner.InstanceID},
		namedValue{"execution_id", r.ExecutionID}, namedValue{"job_id", r.JobID}, namedValue{"trace_id", r.TraceID},
	); err != nil {
		return err
	}
	_, err := EncodeMetadata(r.Metadata)
	return err
}

// Validate checks that the request is well formed.
func (r InspectRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if r.LeaseID == "" {
		return r.Identity.validate()
	}
	if r.Identity != (Identity{}) {
		return &InvalidError{Field: "lease_id", Reason: "cannot be combined with an identity"}
	}
	return ValidateIdentifier("lease_id", r.LeaseID)
}

// Validate checks that the request is well formed. It doesn't check whether the lease is active.
func (r AdoptRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if r.Identity != (Identity{}) {
		return r.validateStarIntel()
	}
	if _, err := ParseLockKey(r.LockKey); err != nil {
		// Don't pass on the parse error, because it describes the lock key format, which is
		// internal.
		return &InvalidError{Field: "lock_key", Reason: "is not a valid lock key"}
	}
	if err := validateIdentifiers(
		namedValue{"lease_id", r.LeaseID}, namedValue{"execution_id", r.ExecutionID}, namedValue{"trace_id", r.TraceID},
	); err != nil {
		return err
	}
	if r.ExpiresAt <= 0 || r.ExpiresAt > MaxToken {
		return &InvalidError{Field: "expires_at", Reason: "is outside the supported range of timestamps"}
	}
	return validateToken(r.Token)
}

// validateStarIntel validates a request to adopt a lease that StarIntel granted. Such a request has
// an Identity instead of a LockKey.
func (r AdoptRequest) validateStarIntel() error {
	if r.LockKey != "" {
		return &InvalidError{Field: "lock_key", Reason: "cannot be combined with an identity"}
	}
	if err := r.Identity.validate(); err != nil {
		return err
	}
	if err := ValidateIdentifier("lease_id", r.LeaseID); err != nil {
		return err
	}
	for _, f := range []namedValue{{"execution_id", r.ExecutionID}, {"trace_id", r.TraceID}} {
		if f.value == "" {
			continue
		}
		if err := ValidateIdentifier(f.name, f.value); err != nil {
			return err
		}
	}
	if r.ExpiresAt < 0 || r.ExpiresAt > MaxToken {
		return &InvalidError{Field: "expires_at", Reason: "is outside the supported range of timestamps"}
	}
	return validateToken(r.Token)
}

// Canonicalize normalizes the identity components in the request's filter, and then validates the
// request.
func (r *ListRequest) Canonicalize() error {
	list := []struct {
		name  string
		value *string
	}{{"tenant_id", &r.TenantID}, {"program_id", &r.ProgramID}}
	if r.By == ListByTarget {
		list = append(list, struct {
			name  string
			value *string
		}{"target_namespace", &r.TargetNamespace}, struct {
			name  string
			value *string
		}{"target_id", &r.TargetID})
	}
	for _, f := range list {
		v, err := normalizeComponent(*f.value)
		if err != nil {
			return &InvalidError{Field: f.name, Reason: err.Error()}
		}
		*f.value = v
	}
	return r.Validate()
}

// Validate checks that the request is well formed. Cursor is checked separately, by the lease
// store.
func (r ListRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if err := validateLimit(r.Limit); err != nil {
		return err
	}
	want := []namedValue{{"tenant_id", r.TenantID}, {"program_id", r.ProgramID}}
	switch r.By {
	case ListByOwner:
		if err := ValidateIdentifier("owner_principal_id", r.PrincipalID); err != nil {
			return err
		}
	case ListByTarget:
		want = append(want, namedValue{"target_namespace", r.TargetNamespace}, namedValue{"target_id", r.TargetID})
	case ListByProgram:
	default:
		return &InvalidError{Field: "by", Reason: "must be owner, target or program"}
	}
	for _, f := range want {
		if v, err := normalizeComponent(f.value); err != nil {
			return &InvalidError{Field: f.name, Reason: err.Error()}
		} else if v != f.value {
			return &InvalidError{Field: f.name, Reason: "must be in canonical form (trimmed, lowercase, Unicode NFC)"}
		}
	}
	return nil
}

// Validate checks that the request is well formed.
func (r HistoryRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if err := validateLimit(r.Limit); err != nil {
		return err
	}
	return r.Identity.validate()
}

// Validate checks that the request is well formed. It doesn't check whether the caller is
// authorized.
func (r InvalidateRequest) Validate() error {
	if err := r.ValidateRequest(); err != nil {
		return err
	}
	return r.Identity.validate()
}

// ValidateRequest is like [InvalidateRequest.Validate], but doesn't check Identity. Use it when
// Identity will be filled in later from the stored lease record.
func (r InvalidateRequest) ValidateRequest() error {
	if r.To != StateReleased && r.To != StateRevoked {
		return &InvalidError{Field: "to", Reason: "must be released or revoked"}
	}
	if err := r.Call.validate(); err != nil {
		return err
	}
	if err := ValidateIdentifier("lease_id", r.LeaseID); err != nil {
		return err
	}
	if err := validateToken(r.Token); err != nil {
		return err
	}
	if err := validateIdentifiers(
		namedValue{"owner_principal_id", r.Admin.PrincipalID}, namedValue{"service_instance_id", r.Admin.InstanceID},
		namedValue{"owner_client_id", r.Admin.ClientID}, namedValue{"owner_credential_id", r.Admin.CredentialID},
		namedValue{"correlation_id", r.CorrelationID}, namedValue{"decision_id", r.DecisionID},
	); err != nil {
		return err
	}
	if r.Reason == "" && r.Incident == "" {
		return &InvalidError{Field: "reason", Reason: "is required unless incident_id is set"}
	}
	if err := ValidateText("reason", r.Reason); err != nil {
		return err
	}
	if r.Incident == "" {
		return nil
	}
	return ValidateIdentifier("incident_id", r.Incident)
}

// ValidateText checks that a free-form text field is a single line of valid UTF-8, at most
// [MaxReasonBytes] long. The empty string is allowed, but a value that contains only whitespace is
// not.
func ValidateText(field, value string) error {
	switch {
	case len(value) > MaxReasonBytes:
		return &InvalidError{Field: field, Reason: fmt.Sprintf("must not be longer than %d bytes", MaxReasonBytes)}
	case !utf8.ValidString(value):
		return &InvalidError{Field: field, Reason: "must be valid UTF-8"}
	case strings.ContainsFunc(value, unicode.IsControl):
		return &InvalidError{Field: field, Reason: "must not contain control characters, such as line breaks"}
	case value != "" && strings.TrimSpace(value) == "":
		return &InvalidError{Field: field, Reason: "must not consist only of whitespace"}
	}
	return nil
}

// namedValue pairs the name of a request field with its value.
type namedValue struct{ name, value string }

func validateIdentifiers(list ...namedValue) error {
	for _, f := range list {
		if err := ValidateIdentifier(f.name, f.value); err != nil {
			return err
		}
	}
	return nil
}

func validateDeadline(t time.Time) error {
	if t.IsZero() {
		return &InvalidError{Field: "deadline_at", Reason: "is required"}
	}
	return nil
}

func validateToken(token uint64) error {
	if token == 0 || token > MaxToken {
		return &InvalidError{Field: "fencing_token", Reason: "must be from 1 to 2^53-1"}
	}
	return nil
}

func validateLimit(n int) error {
	if n < 0 || n > MaxPage {
		return &InvalidError{Field: "limit", Reason: fmt.Sprintf("must be from 1 to %d", MaxPage)}
	}
	return nil
}
