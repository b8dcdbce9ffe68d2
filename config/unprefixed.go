package config

// MissingPrefixHints returns a hint for each of COUCHDB_URL and AMQP_URL that is set without the
// FENCERIDER_ prefix, but not with it. The unprefixed variables configure the worker, not the
// sidecar.
func MissingPrefixHints(environ []string) (lines []string) {
	for _, name := range []string{"COUCHDB_URL", "AMQP_URL"} {
		if Lookup(environ, name) != "" && Lookup(environ, Prefix+name) == "" {
			lines = append(lines, Prefix+name+": is not set; set it to the URL in "+name+
				", because only `fencerider dev` reads the variable without the prefix")
		}
	}
	return lines
}
