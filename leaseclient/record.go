package leaseclient

import "time"

// RecordVersion is the version of the lease record format that this code reads and writes. A stored
// record with any other version is treated as corrupt.
const RecordVersion = 1

// State is the externally visible state of a lease. A lease starts out active. The other three
// states are terminal, so a lease never returns from them to active.
type State string

// These are the four states that a lease can be in.
const (
	StateActive   State = "active"
	StateExpired  State = "expired"
	StateReleased State = "released"
	StateRevoked  State = "revoked"
)

// Owner identifies the holder of a lease. To renew or release the lease, a request must have the
// same PrincipalID and InstanceID. A commit only needs the same PrincipalID.
type Owner struct {
	// PrincipalID identifies the authenticated user or service.
	PrincipalID string `json:"owner_principal_id"`
	// ClientID identifies the client application that the principal is using.
	ClientID string `json:"owner_client_id"`
	// CredentialID identifies the credential that the principal authenticated with. It never
	// contains the secret itself.
	CredentialID string `json:"owner_credential_id"`
	// InstanceID identifies one running instance of the service.
	InstanceID string `json:"service_instance_id"`
}

// Lease is a lease record as saved in the lease store.
type Lease struct {
	RecordVersion int    `json:"record_version"`
	LockKey       string `json:"lock_key"`
	Identity
	LeaseID string `json:"lease_id"`
	Owner
	// Token is the fencing token. It never changes during the lease's lifetime.
	Token uint64 `json:"fencing_token"`
	// AcquiredAt, RenewedAt and ExpiresAt are timestamps from the lease store's clock.
	AcquiredAt StoreTime `json:"acquired_at"`
	RenewedAt  StoreTime `json:"renewed_at"`
	ExpiresAt  StoreTime `json:"expires_at"`
	// TTLMillis is the lease's TTL in milliseconds, after the [TimePolicy] was applied to the
	// request.
	TTLMillis int64 `json:"ttl_ms"`
	// MaxLifetimeMillis is the lease's maximum lifetime in milliseconds. Renewals never move
	// ExpiresAt past AcquiredAt plus this duration.
	MaxLifetimeMillis int64  `json:"maximum_lifetime_ms"`
	ExecutionID       string `json:"execution_id"`
	JobID             string `json:"job_id"`
	TraceID           string `json:"trace_id"`
	RequestID         string `json:"request_id"`
	// Metadata is a size-limited JSON object supplied by the lease's owner. It must not contain
	// secrets.
	Metadata map[string]any `json:"metadata"`
	State    State          `json:"state"`
}

// TTL returns the lease's time to live.
func (l *Lease) TTL() time.Duration { return time.Duration(l.TTLMillis) * time.Millisecond }

// MaxLifetime returns how long the lease can last in total, including all renewals.
func (l *Lease) MaxLifetime() time.Duration {
	return time.Duration(l.MaxLifetimeMillis) * time.Millisecond
}

// LastInstant returns the time at which the lease reaches its maximum lifetime, according to the
// lease store's clock. No renewal can extend the lease past this time.
func (l *Lease) LastInstant() StoreTime { return l.AcquiredAt + StoreTime(l.MaxLifetimeMillis) }

// Ref returns the fields that identify the lease in a commit.
func (l *Lease) Ref() Ref {
	return Ref{
		Identity:         l.Identity,
		LockKey:          l.LockKey,
		LeaseID:          l.LeaseID,
		Token:            l.Token,
		OwnerPrincipalID: l.PrincipalID,
		ExecutionID:      l.ExecutionID,
		JobID:            l.JobID,
		TraceID:          l.TraceID,
	}
}

// Ref identifies the lease under which a commit is made. Holding a Ref doesn't authorize a write,
// because the lease store checks the lease again for every commit.
type Ref struct {
	Identity         Identity
	LockKey          string
	LeaseID          string
	Token            uint64
	OwnerPrincipalID string
	ExecutionID      string
	JobID            string
	TraceID          string
}
