package config

// JobTimeoutName returns the variable that sets [Config.JobTimeout], which has two names. A message must name the one in use.
func (c *Config) JobTimeoutName() string {
	if c.IsSet("LEND_HOLD") && !c.IsSet("JOB_TIMEOUT") {
		return Prefix + "LEND_HOLD"
	}
	return Prefix + "JOB_TIMEOUT"
}

// IsJobTimeoutSet reports whether [Config.JobTimeout] is set under one of its names.
func (c *Config) IsJobTimeoutSet() bool { return c.IsSet("JOB_TIMEOUT") || c.IsSet("LEND_HOLD") }

// resolveJobTimeout gives both names of the setting the value in force.
func resolveJobTimeout(c *Config, report func(name, format string, args ...any)) {
	switch {
	case !c.IsSet("LEND_HOLD"):
		c.LendHold = c.JobTimeout
	case !c.IsSet("JOB_TIMEOUT"):
		c.JobTimeout = c.LendHold
	case c.JobTimeout != c.LendHold:
		report(Prefix+"JOB_TIMEOUT", "differs from %sLEND_HOLD, which is another name of it; set one", Prefix)
	}
}
