package config

import "time"

// CappedJobTimeout returns the job timeout, limited to the maximum lifetime of a lease.
func (c *Config) CappedJobTimeout() time.Duration { return min(c.JobTimeout, c.MaxLifetimeCeiling) }

// JobTimeoutName returns the name of the variable that sets [Config.JobTimeout]:
// FENCERIDER_JOB_TIMEOUT or its alias FENCERIDER_LEND_HOLD. Messages must use this name, so that
// they refer to the variable that the user actually set.
func (c *Config) JobTimeoutName() string {
	if c.IsSet("LEND_HOLD") && !c.IsSet("JOB_TIMEOUT") {
		return Prefix + "LEND_HOLD"
	}
	return Prefix + "JOB_TIMEOUT"
}

// IsJobTimeoutSet reports whether the job timeout was set explicitly, through either JOB_TIMEOUT or
// its alias LEND_HOLD.
func (c *Config) IsJobTimeoutSet() bool { return c.IsSet("JOB_TIMEOUT") || c.IsSet("LEND_HOLD") }

// resolveJobTimeout sets both c.JobTimeout and its alias c.LendHold to the effective job timeout.
// It reports an error if the user set them to different values.
func resolveJobTimeout(c *Config, report func(name, format string, args ...any)) {
	switch {
	case !c.IsSet("LEND_HOLD"):
		c.LendHold = c.JobTimeout
	case !c.IsSet("JOB_TIMEOUT"):
		c.JobTimeout = c.LendHold
	case c.JobTimeout != c.LendHold:
		report(Prefix+"JOB_TIMEOUT", "differs from its alias %sLEND_HOLD; set only one of them", Prefix)
	}
}
