package leaseclient

import "time"

// These constants are the limits of the lease contract. Lengths are measured in UTF-8 bytes.
const (
	// MaxIdentifierBytes is the maximum length of an identity component, and of any ID in a
	// request.
	MaxIdentifierBytes = 256
	// MaxReasonBytes is the maximum length of the reason that an administrator gives for an action,
	// such as revoking a lease.
	MaxReasonBytes = 512
	// MaxMetadataBytes is the maximum size of a lease's metadata when encoded as JSON.
	MaxMetadataBytes = 4096
	// MaxMetadataKeys is the maximum number of top-level fields in a lease's metadata.
	MaxMetadataKeys = 64
	// MaxMetadataDepth is the maximum nesting depth of a lease's metadata.
	MaxMetadataDepth = 4
	// MaxToken is the highest possible fencing token. It is 2^53 - 1 so that JavaScript code in
	// CouchDB can compare tokens without losing precision.
	MaxToken = 1<<53 - 1
	// EpochShift is the bit position of the epoch number in a fencing token. Each epoch is a range
	// of 2^40 tokens, all higher than the tokens of earlier epochs.
	EpochShift = 40
	// MaxEpoch is the highest epoch in which no fencing token exceeds MaxToken.
	MaxEpoch = 1<<(53-EpochShift) - 1
)

// TimePolicy sets the defaults and limits for the TTL and maximum lifetime of leases. The lease
// store works in whole milliseconds, so durations are truncated, and a duration under one
// millisecond is invalid.
type TimePolicy struct {
	// MinTTL is the exclusive lower bound for a requested TTL. A TTL equal to MinTTL is refused.
	MinTTL time.Duration
	// DefaultTTL is used when a request doesn't specify a TTL.
	DefaultTTL time.Duration
	// MaxTTL is the longest TTL that a request may specify.
	MaxTTL time.Duration
	// DefaultMaxLifetime is used when a request doesn't specify a maximum lifetime.
	DefaultMaxLifetime time.Duration
	// MaxLifetimeCeiling is the longest maximum lifetime that a request may specify.
	MaxLifetimeCeiling time.Duration
	// RetryWindow is how long a request's result is retained beyond the end of the lease's maximum
	// lifetime, so that a retry of the request returns the original result.
	RetryWindow time.Duration
}

// DefaultTimePolicy returns the TTL and lifetime settings that apply unless others are configured.
func DefaultTimePolicy() TimePolicy {
	return TimePolicy{
		MinTTL:             time.Second,
		DefaultTTL:         30 * time.Second,
		MaxTTL:             300 * time.Second,
		DefaultMaxLifetime: time.Hour,
		MaxLifetimeCeiling: 24 * time.Hour,
		RetryWindow:        24 * time.Hour,
	}
}

// Validate returns an [*InvalidError] if a duration in p is out of range or inconsistent with
// another duration.
func (p TimePolicy) Validate() error {
	switch {
	case p.MinTTL < 0:
		return &InvalidError{Field: "minimum_ttl", Reason: "must not be negative"}
	case p.DefaultTTL < time.Millisecond:
		return &InvalidError{Field: "default_ttl", Reason: "must be at least 1ms"}
	case p.DefaultTTL.Truncate(time.Millisecond) <= p.MinTTL:
		return &InvalidError{Field: "default_ttl", Reason: "must be greater than the minimum TTL"}
	case p.MaxTTL < p.DefaultTTL:
		return &InvalidError{Field: "maximum_ttl", Reason: "must not be less than the default TTL"}
	case p.DefaultMaxLifetime < time.Millisecond:
		return &InvalidError{Field: "maximum_lifetime", Reason: "must be at least 1ms"}
	case p.MaxLifetimeCeiling < p.DefaultMaxLifetime:
		return &InvalidError{Field: "maximum_lifetime_ceiling", Reason: "must not be less than the default maximum lifetime"}
	case p.RetryWindow < time.Millisecond:
		return &InvalidError{Field: "retry_window", Reason: "must be at least 1ms"}
	}
	return nil
}

// Effective returns the TTL and maximum lifetime to use for a request, truncated to whole
// milliseconds. A zero argument selects the default. Effective returns an [*InvalidError] if a
// value is under one millisecond or outside the policy's limits.
func (p TimePolicy) Effective(ttl, maxLifetime time.Duration) (time.Duration, time.Duration, error) {
	if ttl == 0 {
		ttl = p.DefaultTTL
	}
	if maxLifetime == 0 {
		maxLifetime = p.DefaultMaxLifetime
	}
	wholeTTL, wholeLife := ttl.Truncate(time.Millisecond), maxLifetime.Truncate(time.Millisecond)
	switch {
	case wholeTTL < time.Millisecond:
		return 0, 0, &InvalidError{Field: "ttl_ms", Reason: "must be at least 1ms"}
	case wholeTTL <= p.MinTTL:
		return 0, 0, &InvalidError{Field: "ttl_ms", Reason: "must be greater than " + p.MinTTL.String()}
	case ttl > p.MaxTTL:
		return 0, 0, &InvalidError{Field: "ttl_ms", Reason: "must not exceed " + p.MaxTTL.String()}
	case wholeLife < time.Millisecond:
		return 0, 0, &InvalidError{Field: "maximum_lifetime_ms", Reason: "must be at least 1ms"}
	case maxLifetime > p.MaxLifetimeCeiling:
		return 0, 0, &InvalidError{Field: "maximum_lifetime_ms", Reason: "must not exceed " + p.MaxLifetimeCeiling.String()}
	case wholeLife < wholeTTL:
		return 0, 0, &InvalidError{Field: "maximum_lifetime_ms", Reason: "must not be shorter than the TTL"}
	}
	return wholeTTL, wholeLife, nil
}
