package leaseclient

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Call holds the fields that every mutating request has.
type Call struct {
	// RequestID is globally unique. A repetition with the same id and the
	// same inputs returns the first result and changes nothing.
	RequestID string
	// Deadline is the caller's own time by which the operation must have
	// begun. It must be set; the store is asked to refuse after it.
	Deadline time.Time
	// Repeated asks only for the result of an earlier request with this id, and changes
	// nothing. Without such a request, the error is [CodeNotFound].
	Repeated bool
}

// AcquireRequest asks for a lease on a free identity.
type AcquireRequest struct {
	Call
	Identity Identity
	Owner    Owner
	// TTL and MaxLifetime of zero ask for the policy's defaults.
	TTL         time.Duration
	MaxLifetime time.Duration
	ExecutionID string
	JobID       string
	TraceID     string
	// Metadata is a bounded, non-secret JSON object; nil means empty.
	Metadata map[string]any
	// Replaces is the lease of StarIntel that came with the caller's job. While no adopter holds that
	// lease, it is no conflict: the new lease takes its place in one step, with a higher token.
	Replaces StarIntelLease
	// Brief means that the lease is for a job or a write that follows at once, and that the
	// request is not repeated after its reply. Only the process that has acquired such a lease
	// releases it.
	Brief bool
	// Local means that the process that acquires the lease also renews and releases it. That release need not
	// reach the [Registry]. After a restart of the store, other processes can use the lease only once its
	// acquirer has renewed it. Brief overrides Local.
	Local bool
	// Turn, when set, lets earlier jobs of the lock go first.
	Turn *Turn
}

// StarIntelLease names a lease that StarIntel has granted. The zero value names none.
type StarIntelLease struct {
	LeaseID string
	Token   uint64
}

// RenewRequest asks to extend a lease. Every field must match the record.
type RenewRequest struct {
	Call
	Identity    Identity
	LeaseID     string
	PrincipalID string
	InstanceID  string
	Token       uint64
	// Once means that the request id is never used again, so the store need not remember the
	// result. A keeper renews thousands of times, each time with a new id.
	Once bool
}

// ReleaseRequest releases a lease. Every field must match the record.
type ReleaseRequest struct {
	Call
	Identity    Identity
	LeaseID     string
	PrincipalID string
	InstanceID  string
	Token       uint64
	// Brief, when set, says that the lease was acquired with [AcquireRequest].Brief, or adopted for one job.
	Brief *BriefRelease
}

// BriefRelease ends a lease about which only its holder could ask. A minute later the store has forgotten
// its requests, and has only a short entry in the history.
type BriefRelease struct {
	// AcquiredBy is the request id of the acquisition.
	AcquiredBy string
	// IfIdle keeps the lease if its lock has an unfinished commit, or if a new commit would not
	// be accepted at once. The error then wraps [ErrNotIdle].
	IfIdle bool
	// Endings are finished commits that the store may remove from the log first, as in a
	// [BeginRequest]. If a release with IfIdle succeeds, they have been removed.
	Endings []Ending
}

// InspectRequest reads a record by its identity or by its lease id; exactly one
// of them is set.
type InspectRequest struct {
	Identity Identity
	LeaseID  string
	Deadline time.Time
}

// NewID returns a fresh random identifier with the given prefix, such as
// "request". It carries 128 random bits.
func NewID(prefix string) string {
	return prefix + "_" + strings.ToLower(rand.Text())
}

// MadeUpTrace reports whether a trace id was generated because the acquirer gave none. Such ids
// begin with "trace_".
func MadeUpTrace(id string) bool { return strings.HasPrefix(id, "trace_") }

// isPlainIdentifier reports whether an identifier needs no escaping in logs, headers and JSON. It runs for
// every commit.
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

// ValidateIdentifier checks an identifier of a request, such as a request id.
func ValidateIdentifier(field, value string) error {
	switch {
	case value == "":
		return &InvalidError{Field: field, Reason: "missing"}
	case len(value) > MaxIdentifierBytes:
		return &InvalidError{Field: field, Reason: fmt.Sprintf("longer than %d bytes", MaxIdentifierBytes)}
	case strings.Contains(value, ".."):
		return &InvalidError{Field: field, Reason: "contains path syntax"}
	case !isPlainIdentifier(value):
		return &InvalidError{Field: field, Reason: "must start with a letter or a digit and hold only letters, digits and . _ : @ / + = -"}
	}
	return nil
}

func (c Call) validate() error {
	if err := ValidateIdentifier("request_id", c.RequestID); err != nil {
		return err
	}
	return validateDeadline(c.Deadline)
}

// validateLeaseCall checks the tuple that renewal and release compare.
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

// Validate checks the request's form; the store decides everything else.
func (r RenewRequest) Validate() error {
	return validateLeaseCall(r.Call, r.Identity, r.LeaseID, r.PrincipalID, r.InstanceID, r.Token)
}

// Validate checks the request's form; the store decides everything else.
func (r ReleaseRequest) Validate() error {
	return validateLeaseCall(r.Call, r.Identity, r.LeaseID, r.PrincipalID, r.InstanceID, r.Token)
}

// Validate checks the request's form. The store's [TimePolicy] checks the TTL and the lifetime.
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

// Validate checks the request's form.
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

// Validate checks the request's form; the store decides everything else.
func (r AdoptRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if r.Identity != (Identity{}) {
		return r.validateStarIntel()
	}
	if _, err := ParseLockKey(r.LockKey); err != nil {
		// The error does not describe the format of a lock key, which is private.
		return &InvalidError{Field: "lock_key", Reason: "is not a lock key"}
	}
	if err := validateIdentifiers(
		namedValue{"lease_id", r.LeaseID}, namedValue{"execution_id", r.ExecutionID}, namedValue{"trace_id", r.TraceID},
	); err != nil {
		return err
	}
	if r.ExpiresAt <= 0 || r.ExpiresAt > MaxToken {
		return &InvalidError{Field: "expires_at", Reason: "out of range"}
	}
	return validateToken(r.Token)
}

// validateStarIntel checks an envelope that names the identity.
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
		return &InvalidError{Field: "expires_at", Reason: "out of range"}
	}
	return validateToken(r.Token)
}

// Canonicalize brings the components of the filter into canonical form.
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

// Validate checks the request's form. The store checks the cursor.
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
		return &InvalidError{Field: "by", Reason: "want owner, target or program"}
	}
	for _, f := range want {
		if v, err := normalizeComponent(f.value); err != nil {
			return &InvalidError{Field: f.name, Reason: err.Error()}
		} else if v != f.value {
			return &InvalidError{Field: f.name, Reason: "not in canonical form"}
		}
	}
	return nil
}

// Validate checks the request's form.
func (r HistoryRequest) Validate() error {
	if err := validateDeadline(r.Deadline); err != nil {
		return err
	}
	if err := validateLimit(r.Limit); err != nil {
		return err
	}
	return r.Identity.validate()
}

// Validate checks the request's form. It does not authorize the caller.
func (r InvalidateRequest) Validate() error {
	if err := r.ValidateRequest(); err != nil {
		return err
	}
	return r.Identity.validate()
}

// ValidateRequest is [InvalidateRequest.Validate] without the identity, for a caller that takes
// the identity from the stored record.
func (r InvalidateRequest) ValidateRequest() error {
	if r.To != StateReleased && r.To != StateRevoked {
		return &InvalidError{Field: "to", Reason: "want released or revoked"}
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
		return &InvalidError{Field: "reason", Reason: "missing; a reason or an incident_id is needed"}
	}
	if err := ValidateText("reason", r.Reason); err != nil {
		return err
	}
	if r.Incident == "" {
		return nil
	}
	return ValidateIdentifier("incident_id", r.Incident)
}

// ValidateText checks a text for people: bounded, one line, valid UTF-8. An
// empty one is allowed.
func ValidateText(field, value string) error {
	switch {
	case len(value) > MaxReasonBytes:
		return &InvalidError{Field: field, Reason: fmt.Sprintf("longer than %d bytes", MaxReasonBytes)}
	case !utf8.ValidString(value):
		return &InvalidError{Field: field, Reason: "not valid UTF-8"}
	case strings.ContainsFunc(value, unicode.IsControl):
		return &InvalidError{Field: field, Reason: "contains a control character"}
	case value != "" && strings.TrimSpace(value) == "":
		return &InvalidError{Field: field, Reason: "is blank"}
	}
	return nil
}

// namedValue is a value with the name of its request field.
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
		return &InvalidError{Field: "deadline_at", Reason: "missing"}
	}
	return nil
}

func validateToken(token uint64) error {
	if token == 0 || token > MaxToken {
		return &InvalidError{Field: "fencing_token", Reason: "out of range"}
	}
	return nil
}

func validateLimit(n int) error {
	if n < 0 || n > MaxPage {
		return &InvalidError{Field: "limit", Reason: fmt.Sprintf("must be from 1 to %d", MaxPage)}
	}
	return nil
}
